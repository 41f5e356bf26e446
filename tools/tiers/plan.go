package main

import (
	"fmt"
	"regexp"
	"strings"
)

// A plan is what the tiers run.
type plan struct {
	module   string   // the import path of the repository's root
	commands []string // as shell text
	goTests  []goTest
	targets  []string
	tags     []string
}

var (
	goTestCall = regexp.MustCompile(`(scripts/go-test\.sh|\bgo test) (.*)`)
	tagsFlag   = regexp.MustCompile(` -tags[ =]([\w,.]+)`)
	madeTarget = regexp.MustCompile(`Must remake target '(.+)'`)
)

// readPlan collects the commands of the tiers' scripts.
func readPlan(module string, scripts ...string) (*plan, error) {
	p := &plan{module: module}
	for _, script := range scripts {
		out, err := output(script, "--dry-run")
		if err != nil {
			return nil, err
		}
		for line := range strings.SplitSeq(out, "\n") {
			if args, ok := strings.CutPrefix(line, "+ make "); ok {
				err = p.addMake(args)
			} else if command, ok := strings.CutPrefix(line, "+ "); ok {
				err = p.addCommand(command)
			}
			if err != nil {
				return nil, fmt.Errorf("%s: %w", script, err)
			}
		}
	}
	return p, nil
}

// addMake adds the targets and commands that a call of make would run.
func (p *plan) addMake(args string) error {
	out, err := output("bash", "-c", "make --dry-run --always-make --debug=basic "+args)
	if err != nil {
		return err
	}
	out = strings.ReplaceAll(out, "\\\n", " ")
	for line := range strings.SplitSeq(out, "\n") {
		if m := madeTarget.FindStringSubmatch(line); m != nil {
			p.targets = append(p.targets, m[1])
		} else if err := p.addCommand(line); err != nil {
			return err
		}
	}
	return nil
}

func (p *plan) addCommand(command string) error {
	if strings.HasPrefix(strings.TrimSpace(command), "#") {
		return nil
	}
	p.commands = append(p.commands, command)
	if m := tagsFlag.FindStringSubmatch(command); m != nil {
		p.tags = append(p.tags, strings.Split(m[1], ",")...)
	}
	m := goTestCall.FindStringSubmatch(command)
	if m == nil {
		return nil
	}
	// The shell expands quotes and lists of packages. In an array, a second command is a
	// syntax error and does not run.
	words, err := output("bash", "-ec", `words=(`+m[2]+`); printf '%s\0' "${words[@]}"`)
	if err != nil {
		return err
	}
	g, err := parseGoTest(p.module, splitNUL(words))
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	if m[1] != "go test" {
		g.tags = append(g.tags, "race")
	}
	p.goTests = append(p.goTests, g)
	return nil
}
