package verify

import (
	_ "embed" // for the page
	"errors"
	"fmt"
	"html/template"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
)

//go:embed report.html
var reportHTML string

// Dimensions of the chart in pixels, and its scales.
const (
	rowHeight     = 16
	laneGap       = 12
	decadeHeight  = 26
	latencyFloor  = 100 * time.Microsecond
	decades       = 5
	clientColours = 6
)

// page is the data of report.html. Horizontal positions are percentages of the
// run, so that the chart can be zoomed with CSS alone.
type page struct {
	*Result
	Header  Header
	Figures []figure
	Legend  []shape
	Height  int
	Labels  []shape
	Ticks   []shape
	Bands   []shape
	Bars    []shape
	Dots    []shape
}

type shape struct {
	X, Width    float64
	Y           int
	Class, Text string
}

// WriteHTML writes a self-contained page with the verdict and a timeline of faults,
// holders and probe latency.
func (r *Result) WriteHTML(w io.Writer) error {
	if r.timeline == nil {
		return errors.New("verify: only a result of Check has a timeline")
	}
	tmpl, err := template.New("report").Funcs(template.FuncMap{"rounded": rounded}).Parse(reportHTML)
	if err != nil {
		return err
	}
	p := &page{Result: r, Header: r.timeline.header, Figures: r.figures(), Height: 2 * rowHeight}
	for i := range min(p.Header.Clients, clientColours) {
		p.Legend = append(p.Legend, shape{Class: clientClass(strconv.Itoa(i)), Text: fmt.Sprint("client ", i)})
	}
	p.drawTicks()
	p.drawFaults()
	p.drawHolders()
	p.drawProbes()
	return tmpl.Execute(w, p)
}

func (p *page) percent(d time.Duration) float64 {
	return math.Round(1e6*float64(d)/float64(max(p.Duration, 1))) / 1e4
}

func (p *page) bar(from, to time.Duration, class, text string) shape {
	return shape{X: p.percent(from), Width: max(p.percent(to-from), 0.001), Y: p.Height, Class: class, Text: text}
}

func (p *page) drawTicks() {
	step := time.Second
	for i, factors := 0, []time.Duration{5, 2, 3, 2}; p.Duration/step > 15; i++ {
		step *= factors[i%len(factors)]
	}
	for i := range (p.Duration-step/2)/step + 1 { // leaves room for the last label
		p.Ticks = append(p.Ticks, shape{X: p.percent(i * step), Text: (i * step).String()})
	}
}

func (p *page) drawFaults() {
	if len(p.Recoveries) == 0 {
		return
	}
	p.Labels = append(p.Labels, shape{Y: p.Height, Text: "faults"})
	for _, f := range p.Recoveries {
		fault := p.bar(f.Start, f.End, "fault", f.Fault)
		p.Bands = append(p.Bands, fault)
		p.Bars = append(p.Bars, p.bar(f.End, f.End+f.Took, "recovery", fmt.Sprint("recovery: ", rounded(f.Took))), fault)
	}
	p.Height += rowHeight + laneGap
}

func (p *page) drawHolders() {
	culprits := map[*acquisition]bool{}
	for _, c := range p.Checks {
		for _, a := range c.culprits {
			culprits[a] = true
		}
	}
	for _, key := range p.timeline.keys {
		if grants := p.timeline.grants[key]; grants[0].kind != KindProbe {
			p.drawKey(key, grants, culprits)
		}
	}
}

// drawKey draws concurrent holders in separate rows.
func (p *page) drawKey(key string, grants []*acquisition, culprits map[*acquisition]bool) {
	p.Labels = append(p.Labels, shape{Y: p.Height, Text: key})
	var rowEnds []time.Duration
	for _, a := range grants {
		row := slices.IndexFunc(rowEnds, func(end time.Duration) bool { return end <= a.returned })
		if row < 0 {
			row, rowEnds = len(rowEnds), append(rowEnds, 0)
		}
		rowEnds[row] = a.validTo
		bar := p.bar(a.returned, a.validTo, clientClass(a.client), strings.TrimSpace(fmt.Sprintf("%v %s", a, a.loss)))
		bar.Y += row * rowHeight
		if culprits[a] {
			bar.Class = "violation"
		} else if a.kind == KindRead {
			bar.Class += " read"
		}
		p.Bars = append(p.Bars, bar)
	}
	p.Height += len(rowEnds)*rowHeight + laneGap
}

// drawProbes draws latencies on a logarithmic scale, below a row of failures.
func (p *page) drawProbes() {
	top := p.Height + laneGap
	bottom := top + (decades+1)*decadeHeight
	p.Labels = append(p.Labels, shape{Y: top, Text: "probe failed"})
	for i, latency := 0, latencyFloor; i <= decades; i, latency = i+1, latency*10 {
		p.Labels = append(p.Labels, shape{Y: bottom - i*decadeHeight, Text: latency.String()})
	}
	for _, probe := range p.timeline.countedProbes() {
		dot := shape{X: p.percent(probe.called), Y: top, Class: clientClass(probe.client)}
		dot.Text = fmt.Sprintf("client %s at %v: %v", probe.client, rounded(probe.called), rounded(probe.latency()))
		if p.timeline.succeeded(probe) {
			dot.Y = bottom - int(decadeHeight*min(decades, math.Log10(max(1, float64(probe.latency())/float64(latencyFloor)))))
		}
		p.Dots = append(p.Dots, dot)
	}
	p.Height = bottom + 2*rowHeight
}

func clientClass(name string) string {
	index, _, _ := strings.Cut(name, ".")
	n, _ := strconv.Atoi(index) // any other name gets the first colour
	return fmt.Sprint("c", n%clientColours)
}
