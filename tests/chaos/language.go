//go:build linux

package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/bridge"
	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/peers"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

// languageVariable tells a client process its language.
const languageVariable = "DLM_CHAOS_LANGUAGE"

func opener() verify.Opener {
	if language := agent.Language(os.Getenv(languageVariable)); language != deploy.Go {
		return bridge.Opener(language)
	}
	return peers.Open
}

// checkLanguages adds a check that shows the holds of contended keys by language.
// It fails if a language has none, because the other checks then say nothing about it.
func checkLanguages(res *verify.Result, store deploy.Store, history verify.History) {
	holds := map[agent.Language]int{}
	for _, e := range history {
		if e.Type == "grant" && e.Outcome == "" && e.Kind != verify.KindProbe {
			index, _, _ := strings.Cut(e.Client, ".")
			client, _ := strconv.Atoi(index) // the coordinator wrote it
			holds[store.Language(client)]++
		}
	}
	check := verify.CheckResult{Name: "languages", Status: verify.Pass}
	for _, language := range append([]agent.Language{deploy.Go}, store.Languages...) {
		check.Details = append(check.Details, fmt.Sprintf("%s: %d holds", language, holds[language]))
		if holds[language] == 0 {
			check.Count++
			check.Status, res.Verdict = verify.Fail, verify.Fail
		}
	}
	res.Checks = append(res.Checks, check)
}
