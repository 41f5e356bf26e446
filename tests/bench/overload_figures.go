package main

import (
	"bytes"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

const (
	// wantedShare is the part of its peak that a store is to complete with the most callers.
	wantedShare = 0.8
	// overloadPlotFile is relative to the page.
	overloadPlotFile = "images/bench-overload.svg"
)

// loadPoint is the result of one step of overloadCommand.
type loadPoint struct {
	callers    int
	rate       float64 // completed pairs per second
	pairP99    float64 // in µs
	failed     int     // pairs
	firstError error
	holder     holderReply
}

func (p *loadPoint) addFailure(err error) {
	p.failed++
	if p.firstError == nil {
		p.firstError = err
	}
}

// loadCurve has at least one point, in the order of their callers.
type loadCurve struct {
	store  string
	points []loadPoint
}

func (c loadCurve) last() loadPoint { return c.points[len(c.points)-1] }

func (c loadCurve) peak() (rate float64) {
	for _, p := range c.points {
		rate = max(rate, p.rate)
	}
	return rate
}

// percentOfPeak rounds down, so that it never rounds up to the target.
func (c loadCurve) percentOfPeak() float64 { return math.Floor(100 * per(c.last().rate, c.peak())) }

// holder sums up the holder's figures of all steps.
func (c loadCurve) holder() holderReply {
	sum := holderReply{LeastMargin: time.Duration(math.MaxInt64)}
	for _, p := range c.points {
		sum.Locks += p.holder.Locks
		sum.Lost += p.holder.Lost
		sum.LeastMargin = min(sum.LeastMargin, p.holder.LeastMargin)
	}
	return sum
}

func (c loadCurve) line() []string {
	failed := 0
	for _, p := range c.points {
		failed += p.failed
	}
	holder := c.holder()
	met := "no"
	if c.percentOfPeak() >= 100*wantedShare && holder.Lost == 0 {
		met = "yes"
	}
	return []string{
		c.store, show(c.peak()), show(c.last().rate), show(c.percentOfPeak()), show(c.last().pairP99 / 1e6), strconv.Itoa(failed),
		fmt.Sprintf("%d of %d", holder.Lost, holder.Locks), show(holder.LeastMargin.Seconds()), met,
	}
}

func writeCurves(to io.Writer, curves []loadCurve) {
	if len(curves) == 0 {
		return
	}
	var lines [][]string
	for _, c := range curves {
		lines = append(lines, c.line())
	}
	writeTable(to, []string{
		"Store", "Peak, pairs/s", fmt.Sprintf("With %d callers", curves[0].last().callers), "% of the peak", "Their pair p99, s", "Failed pairs",
		"Lost locks", "Least margin, s", "Target met",
	}, lines)
}

// publishCurves replaces the page's section "overload", and writes its plot.
func publishCurves(file string, curves []loadCurve) error {
	page, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	page, err = replaceSection(page, overloadCommand, func(to io.Writer) {
		fmt.Fprintf(to, "![Completed pairs against callers](%s)\n\n", overloadPlotFile)
		writeCurves(to, curves)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	var svg bytes.Buffer
	if err := curveTemplate.Execute(&svg, newCurvePlot(curves)); err != nil {
		return err
	}
	plotFile := filepath.Join(filepath.Dir(file), overloadPlotFile)
	if err := os.MkdirAll(filepath.Dir(plotFile), 0o755); err != nil {
		return err
	}
	if err := os.WriteFile(plotFile, svg.Bytes(), 0o644); err != nil {
		return err
	}
	return os.WriteFile(file, page, 0o644)
}
