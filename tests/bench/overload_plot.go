package main

import (
	"fmt"
	"html/template"
	"math"
)

// Sizes in pixels. A panel's origin is the left end of its horizontal axis.
const (
	panelColumns            = 2
	panelWidth, panelHeight = 330, 215
	panelLeft, panelTop     = 20, 210
	axisLength, peakHeight  = 290, 105
	axisPadding             = 22
)

var curveTemplate = template.Must(template.New("").Parse(
	`<svg xmlns="http://www.w3.org/2000/svg" width="660" height="{{.Height}}" font-family="sans-serif" font-size="12">
<title>Completed pairs per second against callers</title>
<rect width="100%" height="100%" fill="white"/>
<text x="10" y="22" font-size="15" font-weight="bold">Completed pairs per second against callers</text>
<text x="10" y="40" fill="#57606a">Each store has its own scale, from zero. The dashed line is {{.Percent}} % of its peak.</text>
{{range .Panels}}<g transform="translate({{.X}} {{.Y}})">
<text y="-134"><tspan font-weight="bold">{{.Store}}</tspan>: {{.Summary}}</text>
<path d="M0 -{{$.Peak}}V0H{{$.Axis}}" fill="none" stroke="#57606a"/>
<path d="M0 {{$.Target}}H{{$.Axis}}" stroke="#afb8c1" stroke-dasharray="4 3"/>
<polyline points="{{range .Dots}}{{.X}},{{.Y}} {{end}}" fill="none" stroke="#1f6feb" stroke-width="2"/>
<g text-anchor="middle"><text x="{{$.Middle}}" y="33" fill="#57606a">callers (logarithmic)</text>
{{range .Dots}}<circle cx="{{.X}}" cy="{{.Y}}" r="3.5" fill="{{if .Lost}}#cf222e{{else}}#1f6feb{{end}}"/>` +
		`<text x="{{.X}}" y="{{.Y}}" dy="-8" font-size="11" stroke="white" stroke-width="3" paint-order="stroke">{{.Rate}}</text><text x="{{.X}}" y="16">{{.Callers}}</text>
{{end}}</g></g>
{{end}}</svg>
`))

// curvePlot has a line chart for each store.
type curvePlot struct {
	Height, Percent            int
	Axis, Middle, Peak, Target int
	Panels                     []panel
}

type panel struct {
	Store, Summary string
	X, Y           int
	Dots           []dot
}

type dot struct {
	X, Y, Callers int
	Rate          string
	Lost          bool // the holder lost a lock in this step
}

func newCurvePlot(curves []loadCurve) curvePlot {
	plot := curvePlot{
		Percent: 100 * wantedShare,
		Axis:    axisLength, Middle: axisLength / 2, Peak: peakHeight, Target: -peakHeight * wantedShare,
	}
	for i, c := range curves {
		p := panel{
			Store: c.store, Summary: fmt.Sprintf("%s %% of the peak, %d locks lost", show(c.percentOfPeak()), c.holder().Lost),
			X: panelLeft + i%panelColumns*panelWidth, Y: panelTop + i/panelColumns*panelHeight,
			Dots: c.dots(),
		}
		plot.Panels = append(plot.Panels, p)
		plot.Height = p.Y + 45
	}
	return plot
}

func (c loadCurve) dots() (dots []dot) {
	position := func(p loadPoint) float64 { return math.Log(float64(p.callers) / float64(c.points[0].callers)) }
	for _, p := range c.points {
		dots = append(dots, dot{
			X:       axisPadding + pixels(position(p), position(c.last()), axisLength-2*axisPadding),
			Y:       -pixels(p.rate, c.peak(), peakHeight),
			Callers: p.callers, Rate: show(p.rate), Lost: p.holder.Lost > 0,
		})
	}
	return dots
}

// pixels scales a value so that the highest has the full length.
func pixels(value, highest float64, length int) int {
	if highest == 0 {
		return 0
	}
	return int(math.Round(float64(length) * value / highest))
}
