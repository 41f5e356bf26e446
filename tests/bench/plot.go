package main

import (
	"bytes"
	"fmt"
	"html/template"
	"os"
	"path/filepath"
	"strings"
)

// Sizes in pixels.
const (
	plotLine    = 18
	plotBarLeft = 170
	plotBarMax  = 420
)

var plottedFigures = []figureRef{
	{w1, "pairP50", "One caller: acquire and release in µs (shorter is better)"},
	{w2, "rate", "64 callers: pairs per second (longer is better)"},
	{w3, "handOvers", "16 callers on one key: hand-overs per second (longer is better)"},
}

var plotTemplate = template.Must(template.New("").Parse(
	`<svg xmlns="http://www.w3.org/2000/svg" width="660" height="{{.Height}}" font-family="sans-serif" font-size="12">
<title>{{.Title}}</title>
<rect width="100%" height="100%" fill="white"/>
<text x="10" y="22" font-size="15" font-weight="bold">{{.Title}}</text>
{{range .Groups}}<text x="10" y="{{.Y}}" font-weight="bold">{{.Title}}</text>
{{range .Bars}}<g transform="translate({{$.Left}} {{.Y}})"><text x="-8" text-anchor="end">{{.Row}}</text>` +
		`<rect y="-11" width="{{.Width}}" height="14" fill="{{if .Ours}}#1f6feb{{else}}#afb8c1{{end}}"/>` +
		`<text x="{{.Width}}" dx="6">{{.Label}}</text></g>
{{end}}{{end}}</svg>
`))

// plot is a bar chart. Each group is one store and has its own scale.
type plot struct {
	Title        string
	Left, Height int
	Groups       []barGroup
}

type barGroup struct {
	Title string
	Y     int
	Bars  []bar
}

type bar struct {
	Row, Label string
	Y, Width   int
	Ours       bool
	value      float64
}

func writePlots(dir string, results []storeResults) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for _, f := range plottedFigures {
		p := plot{Title: f.head, Left: plotBarLeft, Height: 3 * plotLine}
		for _, s := range results {
			p.addStore(s, f)
		}
		if len(p.Groups) == 0 {
			continue
		}
		var svg bytes.Buffer
		if err := plotTemplate.Execute(&svg, p); err != nil {
			return err
		}
		name := strings.ToLower(fmt.Sprintf("bench-%v.svg", f.workload))
		if err := os.WriteFile(filepath.Join(dir, name), svg.Bytes(), 0o644); err != nil {
			return err
		}
	}
	return nil
}

func (p *plot) addStore(s storeResults, f figureRef) {
	group, longest := barGroup{Title: s.version, Y: p.Height}, 0.0
	for _, r := range s.store.rows {
		if x := s.measured.value(f.workload, r.name, f.key); x >= 0 && !r.floor() {
			group.Bars = append(group.Bars, bar{Row: r.name, Label: show(x), Ours: r.ours(), value: x})
			longest = max(longest, x)
		}
	}
	if longest == 0 {
		return
	}
	for i := range group.Bars {
		b := &group.Bars[i]
		b.Y, b.Width = group.Y+(i+1)*plotLine, int(plotBarMax*b.value/longest)
	}
	p.Groups = append(p.Groups, group)
	p.Height += len(group.Bars)*plotLine + 3*plotLine/2
}
