package server_test

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

func TestMalformedRequests(t *testing.T) {
	f := start(t, server.Config{})
	for _, c := range []struct{ method, body, want string }{
		{"TryLock", ``, "the body is empty"},
		{"TryLock", `{"key":`, "unexpected EOF"},
		{"TryLock", `{"ttl":"1s"}`, "the key is empty"},
		{"TryLock", "{\"key\":\"\xff\"}", "invalid UTF-8"},
		{"TryLock", `{"key":"` + strings.Repeat("k", 513) + `"}`, "513 bytes"},
		{"TryLock", `{"key":"k"}`, "ttl is 0s"},
		{"TryLock", `{"key":"k","ttl":"-1s"}`, "ttl is -1s"},
		{"TryLock", `{"key":"k","ttl":"315576000000s"}`, "max-ttl"},
		{"TryLock", `{"key":"k","ttl":"5m"}`, "durations in seconds"},
		{"TryLock", `{"key":"k","ttl":30}`, "durations in seconds"},
		{"TryLock", `{"key":"k","ttl":"1s","mode":257}`, "mode must be"},
		{"TryLock", `{"key":"k","ttl":"1s","mode":"shared"}`, "invalid value for enum"},
		{"TryLock", `{"key":"k","ttl":"1s","permits":-1}`, "permits is -1"},
		{"TryLock", `{"key":"k","ttl":"1s","permits":2,"mode":"MODE_SHARED"}`, "shared mode"},
		{"TryLock", `{"key":"k","ttl":"1s","label":"a b"}`, "label must not have spaces"},
		{"Acquire", `{"key":"k","ttl":"1s","wait":"601s"}`, "max-wait"},
		{"Extend", `{"key":"k","token":1,"ttl":"1s"}`, "owner is missing"},
		{"Release", `{"key":"k","owner":"o"}`, "token is missing"},
		{"ForceRelease", `{"key":"k","tokn":7}`, "unknown field"},
		{"ForceRelease", `{"key":"k","token":-1}`, "out of range"},
		{"List", `{"limit":-1}`, "limit is -1"},
		{"DriverService/Batch", `{"steps":[{}` + strings.Repeat(",{}", 256) + `]}`, "257 steps"},
	} {
		f.post(c.method, c.body).want(t, 400, "invalid_argument", c.want)
	}
	f.post("ForceRelease", `{"key":"k","tokn":7}`, "Content-Type", "application/json;charset=UTF-8").want(t, 400, "unknown field")
	f.post("TryLock", "\xff\xff", "Content-Type", "application/proto").want(t, 400)
	f.post("TryLock", lockK, "Content-Type", "application/x-www-form-urlencoded").want(t, 415, "application/json")
	f.get(dlmv1connect.LockServiceListProcedure).want(t, 405, "POST")
	f.post("TryLock", "\uFEFF"+lockK).want(t, 200, `"token":"1"`)
}

const claimK = `"key":"k","owner":"o","ttl":"60s","permits":1`

var malformedSteps = map[string]string{
	`{}`:                `the step is empty`,
	`{"release":{}}`:    `owner is missing`,
	`{"extend":{}}`:     `owner is missing`,
	`{"downgrade":{}}`:  `owner is missing`,
	`{"acquireAll":{}}`: `has 0 claims`,

	`{"acquire":{` + claimK + `,"resizeFrom":1}}`:                   `a resize needs`,
	`{"acquire":{` + claimK + `,"enqueue":true}}`:                   `liveness window is 1h0m0s`,
	`{"acquireAll":{"claims":[{` + claimK + `},{` + claimK + `}]}}`: `distinct keys`,
}

func TestMalformedStepFailsAlone(t *testing.T) {
	f := start(t, server.Config{})
	for step, want := range malformedSteps {
		f.post("DriverService/Batch", `{"livenessWindow":"3601s","steps":[`+step+`,{"acquire":{`+claimK+`}}]}`).want(t, 200, want, `"token":"1"`)
	}
}

func TestOversizedRequests(t *testing.T) {
	f := start(t, server.Config{})
	f.post("TryLock", lockK+strings.Repeat(" ", apiconv.MaxMessageBytes)).want(t, 429, "262144")
	f.post("Acquire", lockK+strings.Repeat(" ", 8192)).want(t, 429, "8192")
	f.post("TryLock", lockK, "X-Padding", strings.Repeat("x", 30_000)).want(t, 431)

	f.send(t.Context(), http.MethodPost, "/grpc.health.v1.Health/Check", "{}"+strings.Repeat(" ", 1024)).want(t, 429, "1024")

	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err := w.Write(make([]byte, 4*apiconv.MaxMessageBytes))
	must(t, errors.Join(err, w.Close()))
	f.post("TryLock", compressed.String(), "Content-Encoding", "gzip").want(t, 429, "262144")
	f.post("TryLock", lockK).want(t, 200, `"token":"1"`)
}

// FuzzBatch requires that no request crashes the server or touches another client's lock.
func FuzzBatch(f *testing.F) {
	for _, step := range append(slices.Sorted(maps.Keys(malformedSteps)), `{"release":{"key":"theirs","owner":"o@other","token":1}}`) {
		var req dlmv1.BatchRequest
		text := `{"steps":[` + step + `]}`
		must(f, protojson.Unmarshal([]byte(text), &req))
		data, err := proto.Marshal(&req)
		must(f, err)
		f.Add(string(data), false)
		f.Add(text, true)
	}
	store := daemontest.Memory(f, 0)
	lease, err := store.Acquire(f.Context(), request("theirs", "o@other"))
	must(f, err)
	srv := daemontest.Start(f, server.Config{Backend: store})
	f.Fuzz(func(t *testing.T, body string, isJSON bool) {
		req := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost/dlm.v1.DriverService/Batch", strings.NewReader(body))
		req.Header.Set("Content-Type", map[bool]string{true: "application/json", false: "application/proto"}[isJSON])
		res := httptest.NewRecorder()
		if srv.Handler().ServeHTTP(res, req); res.Code >= 500 {
			t.Errorf("status %d: %s", res.Code, res.Body)
		}
		if again, err := store.Acquire(t.Context(), request("theirs", "o@other")); again != lease {
			t.Errorf("the other client's lock is now %+v, %v", again, err)
		}
	})
}

func TestExpiredRequestIsNotRun(t *testing.T) {
	f := start(t, server.Config{})
	var info struct{ Now json.RawMessage }
	must(t, json.Unmarshal([]byte(f.post("DriverService/Info", "{}").body), &info))
	const batch = `{"deadline":%s,"steps":[{"acquire":{` + claimK + `}}]}`
	f.post("DriverService/Batch", fmt.Sprintf(batch, info.Now)).want(t, 200, "expired", `"notApplied":true`)
	f.post("List", "{}").want(t, 200, `"locks":[]`)
	f.post("DriverService/Batch", fmt.Sprintf(batch, `{"process":2}`)).want(t, 200, `"token":"1"`)
	f.post("ForceRelease", fmt.Sprintf(`{"key":"k","deadline":%s}`, info.Now)).want(t, 503, "expired")
	f.post("TryLock", lockK).want(t, 409)
	_, err := f.connect("").ForceRelease(t.Context(), "other", 0)
	must(t, err)
	f.audit.Await(t, `other.*deadline`)
}
