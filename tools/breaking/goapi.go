package main

import (
	"errors"
	"go/types"
	"maps"
	"regexp"
	"slices"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// goAPI holds the importable packages, by import path.
type goAPI map[string]*types.Package

var privatePath = regexp.MustCompile(`/(internal|tests)(/|$)`)

// loadGo lists the packages first, so that it compiles only the importable ones.
func loadGo(dir string) (goAPI, error) {
	all, err := packages.Load(&packages.Config{Dir: dir, Mode: packages.NeedName}, "work")
	if err != nil {
		return nil, err
	}
	var paths []string
	for _, p := range all {
		if p.Name != "main" && !privatePath.MatchString(p.PkgPath) {
			paths = append(paths, p.PkgPath)
		}
	}
	if len(paths) == 0 {
		return nil, errors.New("no importable Go package")
	}
	public, err := packages.Load(&packages.Config{Dir: dir, Mode: packages.NeedName | packages.NeedTypes}, paths...)
	if err != nil {
		return nil, err
	}
	api := goAPI{}
	for _, p := range public {
		if len(p.Errors) > 0 {
			return nil, p.Errors[0]
		}
		api[p.PkgPath] = p.Types
	}
	return api, nil
}

func (api goAPI) brokenBy(current goAPI) (changes []string) {
	for _, path := range slices.Sorted(maps.Keys(api)) {
		if current[path] == nil {
			changes = append(changes, path+": removed")
			continue
		}
		for _, change := range apidiff.Changes(api[path], current[path]).Changes {
			if !change.Compatible {
				changes = append(changes, path+": "+change.Message)
			}
		}
	}
	return changes
}
