package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// publishCommand writes the results of earlier runs into a Markdown page.
const publishCommand = "publish"

// figureRef names one figure of one workload.
type figureRef struct {
	workload  workload
	key, head string
}

var (
	comparedFigures = []figureRef{
		{w1, "pairP50", "W1 pair p50, µs"},
		{w1, "pairP99", "W1 p99, µs"},
		{w2, "rate", "W2 pairs/s"},
		{w3, "gapP50", "W3 gap p50, µs"},
		{w3, "handOvers", "W3 hand-overs/s"},
		{w3, "longest", "W3 longest wait, ms"},
		{w3, "sent", "W3 requests per acquisition"},
	}
	recoveryFigures    = []figureRef{{w7, "recovery", "Recovery, s"}}
	manyCallersFigures = []figureRef{
		{w8, "rate", "Pairs/s"},
		{w8, "pairP50", "Pair p50, µs"},
		{w8, "pairP99", "p99, µs"},
	}
	growthFigures = []figureRef{
		{w6, "held", "Pair beside 1,000 locks, µs"},
		{w6, "heldRatio", "×10"},
		{w6, "list", "List, µs per lock"},
		{w6, "listRatio", "×10"},
		{w6, "permits", "Pair beside 300 permits, µs"},
		{w6, "permitsRatio", "×10"},
		{w6, "waiters", "Hand-over with 100 waiters, µs"},
		{w6, "waitersRatio", "×10"},
	}
)

// storeResults merges the reports of one store.
type storeResults struct {
	store    *store
	version  string
	measured outcomes
}

// publish takes a page and -json files. It replaces the page's marked sections
// and writes the plots to the directory "images" beside it. A section or plot for
// which the files have no figures stays as it is.
func publish(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: bench publish PAGE.md REPORT.json [REPORT.json ...]")
	}
	results, released, err := readResults(args[1:])
	if err != nil {
		return err
	}
	page, err := os.ReadFile(args[0])
	if err != nil {
		return err
	}
	for name, write := range map[string]func(io.Writer){
		"comparison": func(to io.Writer) { writeFigures(to, results, comparedFigures) },
		"recovery":   func(to io.Writer) { writeFigures(to, results, recoveryFigures) },
		"growth":     func(to io.Writer) { writeFigures(to, results, growthFigures) },
		"callers":    func(to io.Writer) { writeFigures(to, results, manyCallersFigures) },
		"released":   func(to io.Writer) { writeReleased(to, released) },
	} {
		if page, err = replaceSection(page, name, write); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
	}
	if err := writePlots(filepath.Join(filepath.Dir(args[0]), "images"), results); err != nil {
		return err
	}
	return os.WriteFile(args[0], page, 0o644)
}

func readResults(files []string) (results []storeResults, released []releasedSummary, err error) {
	byStore := make(map[string]storeResults)
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, nil, err
		}
		var r struct {
			report
			releasedReport
		}
		if err := json.Unmarshal(text, &r); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", file, err)
		}
		if r.Released != nil {
			released = append(released, r.Released...)
			continue
		}
		if stores[r.Store] == nil {
			return nil, nil, fmt.Errorf("%s: there is no store %q", file, r.Store)
		}
		byStore[r.Store] = storeResults{stores[r.Store], r.Servers, append(byStore[r.Store].measured, r.Measurements...)}
	}
	for _, name := range slices.Sorted(maps.Keys(byStore)) {
		results = append(results, byStore[name])
	}
	return results, released, nil
}

func replaceSection(page []byte, name string, write func(io.Writer)) ([]byte, error) {
	begin, end := []byte("<!-- "+name+" -->\n"), []byte("<!-- /"+name+" -->")
	before, rest, _ := bytes.Cut(page, begin)
	_, after, ok := bytes.Cut(rest, end)
	if !ok {
		return nil, fmt.Errorf("no section from %q to %q", begin, end)
	}
	var section bytes.Buffer
	write(&section)
	if section.Len() == 0 {
		return page, nil
	}
	return slices.Concat(before, begin, section.Bytes(), end, after), nil
}

func (r *row) ours() bool { return strings.HasPrefix(r.name, "dlm-") }

func (r *row) floor() bool { return strings.HasPrefix(r.settings, "floor") }

// writeFigures writes a line for each row that has one of the figures.
func writeFigures(to io.Writer, results []storeResults, figures []figureRef) {
	heads := []string{"Store", "Row"}
	for _, f := range figures {
		heads = append(heads, f.head)
	}
	var lines [][]string
	for _, s := range results {
		title := s.version
		for _, r := range s.store.rows {
			cells, measured := []string{title, r.name}, false
			for _, f := range figures {
				x := s.measured.value(f.workload, r.name, f.key)
				cells, measured = append(cells, show(x)), measured || !math.IsNaN(x)
			}
			if measured {
				lines, title = append(lines, cells), ""
			}
		}
	}
	if len(lines) > 0 {
		writeTable(to, heads, lines)
	}
}

// writeReleased writes a line for each store. A cell has the figure before the first
// load, after the last one, and after the rest.
func writeReleased(to io.Writer, list []releasedSummary) {
	var lines [][]string
	for _, s := range list {
		cells := []string{s.Store, strconv.Itoa(s.Keys)}
		for _, head := range releasedFigures {
			cell := "-"
			if before := s.Before[head]; before != "-" {
				cell = before + " → " + s.Loaded[head] + " → " + s.Rested[head]
			}
			cells = append(cells, cell)
		}
		lines = append(lines, cells)
	}
	if len(lines) > 0 {
		writeTable(to, append([]string{"Store", "Keys"}, releasedFigures...), lines)
	}
}
