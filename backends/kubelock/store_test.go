package kubelock

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

// transport responds without a network.
type transport func(*http.Request) (*http.Response, error)

func (f transport) RoundTrip(req *http.Request) (*http.Response, error) { return f(req) }

func storeOver(t *testing.T, f transport) *store {
	t.Helper()
	s, err := newStore(&http.Client{Transport: f}, "https://127.0.0.1:1", &Options{Namespace: "ns"})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// response takes headers as pairs of name and value.
func response(code int, body string, headers ...string) *http.Response {
	resp := &http.Response{StatusCode: code, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}
	for pair := range slices.Chunk(headers, 2) {
		resp.Header.Set(pair[0], pair[1])
	}
	return resp
}

func responding(code int, body string, headers ...string) transport {
	return func(*http.Request) (*http.Response, error) { return response(code, body, headers...), nil }
}

func failing(err error) transport {
	return func(*http.Request) (*http.Response, error) { return nil, err }
}

func rejecting(code int, resource, message string) transport {
	return responding(code, fmt.Sprintf(`{"kind":"Status","code":%d,"message":%q,"details":{"kind":%q}}`, code, message, resource))
}

// forbidding denies access to Leases, and responds to /readyz with a status.
func forbidding(readiness int) transport {
	return func(req *http.Request) (*http.Response, error) {
		if req.URL.Path == "/readyz" {
			return response(readiness, ""), nil
		}
		return rejecting(403, "leases", `User "u" cannot update resource`)(req)
	}
}

// leaseJSON returns the Lease of a key. more is added to its metadata.
func leaseJSON(key, more string) string {
	return fmt.Sprintf(`{"kind":"Lease","metadata":{"name":%q,"uid":"u1","resourceVersion":"7","annotations":{%q:%q,%q:"{}"}%s}}`,
		leaseName("dlm", key), keyAnnotation, key, recordAnnotation, more)
}

const someVersion = `{"uid":"u1","resourceVersion":"7"}`

var someWrite = cas.Write{Key: "k", Data: []byte("{}")}

func classOf(err error) string {
	switch {
	case err == nil:
		return "success"
	case errors.Is(err, cas.ErrConflict):
		return "conflict"
	case errors.As(err, new(*driver.RefusedError)):
		return "refused"
	case errors.Is(err, driver.ErrNotApplied):
		return "not applied"
	}
	return "unknown"
}

func TestFailures(t *testing.T) {
	for name, tt := range map[string]struct {
		server      transport
		class, text string
	}{
		"proxy 200":         {responding(200, "<html>"), "unknown", "proxy.*HTTP 200"},
		"proxy 200 JSON":    {responding(200, "{}"), "unknown", "proxy.*HTTP 200"},
		"proxy 307":         {responding(307, "", "Location", "/login"), "unknown", "proxy.*HTTP 307"},
		"proxy 403":         {responding(403, "no"), "refused", "proxy.*HTTP 403"},
		"proxy 404":         {responding(404, "no"), "unknown", "proxy.*HTTP 404"},
		"proxy 404 JSON":    {responding(404, `{"code":404,"details":{"kind":"leases"}}`), "unknown", "proxy.*HTTP 404"},
		"proxy 409":         {responding(409, "no"), "unknown", "proxy.*HTTP 409"},
		"proxy 502":         {responding(502, "no"), "unknown", "proxy.*HTTP 502"},
		"wrong path":        {rejecting(404, "", "not found"), "refused", "no Lease API"},
		"no namespace":      {rejecting(404, "namespaces", "not found"), "refused", "kubectl create namespace ns"},
		"bad token":         {rejecting(401, "", "Unauthorized"), "refused", "authentication.*renew"},
		"no verb":           {forbidding(200), "refused", "Role.*cannot update"},
		"no Roles yet":      {forbidding(403), "not applied", "not ready.*Role"},
		"not ready":         {forbidding(500), "not applied", "not ready.*Role"},
		"webhook":           {rejecting(400, "", "denied\u202e\nx"), "refused", "webhooks.*denied x$"},
		"quota's conflict":  {rejecting(409, "resourcequotas", "modified"), "not applied", "modified"},
		"throttled":         {responding(429, "Too many requests"), "not applied", "throttled"},
		"etcd's timeout":    {rejecting(500, "", "etcdserver: request timed out"), "unknown", "timed out"},
		"server's timeout":  {rejecting(504, "leases", "Timeout"), "unknown", "HTTP 504"},
		"no connection":     {failing(&net.OpError{Op: "dial", Err: io.EOF}), "not applied", "dial"},
		"broken connection": {failing(&net.OpError{Op: "read", Err: io.EOF}), "unknown", "read"},
		"untrusted":         {failing(&tls.CertificateVerificationError{Err: io.EOF}), "refused", "TLS"},
	} {
		t.Run(name, func(t *testing.T) {
			writes := 0
			s := storeOver(t, func(req *http.Request) (*http.Response, error) {
				if req.Method != http.MethodGet {
					writes++
				}
				return tt.server(req)
			})
			_, get := s.Get(t.Context(), "k")
			_, create := s.Put(t.Context(), "", someWrite)
			_, update := s.Put(t.Context(), someVersion, someWrite)
			_, list := s.List(t.Context(), "", "", 1)
			watch := s.Watch(t.Context(), "k", func(r cas.Record) { t.Errorf("Watch reports %+v", r) })
			errs := []error{get, create, update, list, watch, s.Delete(t.Context(), "k", someVersion)}
			for i, err := range errs {
				if classOf(err) != tt.class || !regexp.MustCompile(tt.text).MatchString(err.Error()) {
					t.Errorf("call %d: %s: %v; want %s: %s", i, classOf(err), err, tt.class, tt.text)
				}
			}
			if writes != 3 {
				t.Errorf("3 writes sent %d requests", writes)
			}
		})
	}
}

func TestReadSurvivesAClosedConnection(t *testing.T) {
	next := failing(net.ErrClosed)
	s := storeOver(t, func(req *http.Request) (*http.Response, error) {
		defer func() { next = responding(200, leaseJSON("k", "")) }()
		return next(req)
	})
	if r, err := s.Get(t.Context(), "k"); err != nil || r.Version != someVersion {
		t.Errorf("Get: %+v, %v", r, err)
	}
}

func TestMissingAndChangedLeases(t *testing.T) {
	if r, err := storeOver(t, rejecting(404, "leases", "")).Get(t.Context(), "k"); err != nil || r.Version != "" {
		t.Errorf("Get of a missing Lease: %+v, %v", r, err)
	}
	for _, code := range []int{404, 409} {
		if _, err := storeOver(t, rejecting(code, "leases", "")).Put(t.Context(), someVersion, someWrite); classOf(err) != "conflict" {
			t.Errorf("Put with status %d: %v", code, err)
		}
	}
	if err := storeOver(t, rejecting(409, "Lease", "Precondition failed")).Delete(t.Context(), "k", someVersion); classOf(err) != "conflict" {
		t.Errorf("Delete of a stale version: %v", err)
	}
	foreign := responding(200, `{"kind":"Lease","metadata":{"uid":"u","resourceVersion":"1"}}`)
	if _, err := storeOver(t, foreign).Get(t.Context(), "k"); classOf(err) != "refused" {
		t.Errorf("Get of a Lease without a record: %v", err)
	}
	if _, err := storeOver(t, foreign).Put(t.Context(), someVersion, someWrite); classOf(err) != "unknown" {
		t.Errorf("Put whose record a webhook removed: %v", err)
	}
}

func TestWritesSendTheirConditions(t *testing.T) {
	var body struct{ Metadata, Preconditions revision }
	s := storeOver(t, func(req *http.Request) (*http.Response, error) {
		if req.Method != http.MethodGet {
			if err := json.NewDecoder(req.Body).Decode(&body); err != nil {
				t.Error(err)
			}
		}
		return response(200, leaseJSON("k", `,"labels":{"team":"a"}`)), nil
	})
	r, err := s.Get(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	_, err = s.Put(t.Context(), r.Version, someWrite)
	if err := errors.Join(err, s.Delete(t.Context(), "k", r.Version)); err != nil {
		t.Fatal(err)
	}
	for _, sent := range []revision{body.Metadata, body.Preconditions} {
		if sent.UID != "u1" || sent.ResourceVersion != "7" {
			t.Errorf("a write has the conditions %+v", sent)
		}
	}
	if body.Metadata.Labels["team"] != "a" {
		t.Errorf("the update drops others' metadata: %+v", body.Metadata)
	}
}

func TestWritten(t *testing.T) {
	at := func(second int) time.Time { return time.Date(2030, 1, 1, 0, 0, second, 0, time.UTC) }
	entry := func(manager, annotation string, second int) string {
		return fmt.Sprintf(`{"manager":%q,"time":%q,"fieldsV1":{"f:metadata":{"f:annotations":{"f:%s":{}}}}}`,
			manager, at(second).Format(time.RFC3339), annotation)
	}
	ours := entry("dlm", recordAnnotation, 20)
	for name, tt := range map[string]struct {
		created int
		entries string
		want    time.Time
	}{
		"ours":      {10, ours, at(20)},
		"annotated": {10, ours + "," + entry("kubectl-annotate", "note", 30), at(20)},
		"edited":    {10, entry("dlm", keyAnnotation, 20) + "," + entry("kubectl-edit", recordAnnotation, 30), time.Time{}},
		"stripped":  {10, "", time.Time{}},
		"restored":  {40, ours, at(40)},
	} {
		more := fmt.Sprintf(`,"creationTimestamp":%q,"managedFields":[%s]`, at(tt.created).Format(time.RFC3339), tt.entries)
		r, err := storeOver(t, responding(200, leaseJSON("k", more))).Get(t.Context(), "k")
		if err != nil || !r.Written.Equal(tt.want) {
			t.Errorf("%s: written at %v, %v; want %v", name, r.Written, err, tt.want)
		}
	}
}

func TestOnlyTheServersDateCounts(t *testing.T) {
	for name, headers := range map[string][]string{
		"server":    {"Audit-Id", "1"},
		"cache":     {},
		"nginx":     {"Audit-Id", "1", "Server", "nginx"},
		"forwarded": {"Audit-Id", "1", "Via", "1.1 proxy"},
	} {
		headers = append(headers, "Date", "Tue, 01 Jan 2030 00:00:00 GMT")
		r, err := storeOver(t, responding(200, leaseJSON("k", ""), headers...)).Get(t.Context(), "k")
		if err != nil || r.Now.IsZero() == (name == "server") {
			t.Errorf("%s: the time is %v, %v", name, r.Now, err)
		}
	}
}

func TestRetryAfter(t *testing.T) {
	for _, tt := range []struct {
		code  int
		value string
		want  time.Duration
	}{
		{429, "3", 3 * time.Second},
		{503, "3", 3 * time.Second},
		{429, "Tue, 01 Jan 2030 00:00:07 GMT", 7 * time.Second},
		{429, "99999999999999", maxPause},
		{429, "-1", 0},
		{429, "soon", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			var sent []time.Time
			s := storeOver(t, func(*http.Request) (*http.Response, error) {
				sent = append(sent, time.Now())
				return response(tt.code, "", "Retry-After", tt.value, "Date", "Tue, 01 Jan 2030 00:00:00 GMT"), nil
			})
			_, _ = s.Get(t.Context(), "k")
			if tt.want > 0 {
				short, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				_, err := s.Put(short, "", someWrite)
				if classOf(err) != "not applied" || short.Err() != nil || !strings.Contains(err.Error(), "throttled") {
					t.Errorf("%+v: Put during the pause: %v", tt, err)
				}
			}
			_, _ = s.Get(t.Context(), "other")
			if len(sent) != 2 || sent[1].Sub(sent[0]) != tt.want {
				t.Errorf("%+v: requests were sent at %v", tt, sent)
			}
		})
	}
}

func TestTransportThatIgnoresItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pluginEnded := make(chan struct{})
		s := storeOver(t, func(*http.Request) (*http.Response, error) {
			<-pluginEnded
			return response(200, leaseJSON("k", "")), nil
		})
		put := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := s.Put(ctx, "", someWrite)
			return err
		}
		for range maxHanging {
			if err := put(); classOf(err) != "unknown" || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("Put: %v", err)
			}
		}
		time.Sleep(hangTime)
		synctest.Wait()
		if err := put(); classOf(err) != "not applied" || !strings.Contains(err.Error(), "credential plugin") {
			t.Errorf("Put while others hang: %v", err)
		}
		close(pluginEnded)
		synctest.Wait()
		if err := put(); err != nil {
			t.Errorf("Put after the hang: %v", err)
		}
	})
}

func TestListReadsEveryPage(t *testing.T) {
	copied := strings.Replace(leaseJSON("ac", ""), `"name":"`, `"name":"copy-`, 1)
	pages := map[string]string{
		"":     `"metadata":{"continue":"next"},"items":[` + leaseJSON("az", "") + "," + leaseJSON(cas.FloorKey, "") + "," + leaseJSON("b", ""),
		"next": `"items":[` + leaseJSON("aa", "") + "," + leaseJSON("ab", "") + "," + copied,
	}
	records, err := storeOver(t, func(req *http.Request) (*http.Response, error) {
		return response(200, `{"kind":"LeaseList",`+pages[req.URL.Query().Get("continue")]+"]}"), nil
	}).List(t.Context(), "a", "aa", 1)
	if err != nil || len(records) != 2 || records[0].Key != "az" || records[1].Key != "ab" {
		t.Errorf("List: %+v, %v", records, err)
	}
}

// A change of these names would let two versions hold the same key.
func TestLeaseNames(t *testing.T) {
	for key, want := range map[string]string{
		cas.FloorKey:             "dlm-token-floor",
		"job":                    "dlm-job-xbwanxvsb3vm7yif2g5gyyq5bs",
		"Job":                    "dlm-job-ndjj5i6yaketwbv3lj6lyl6wzx",
		"/Invoice: 42.":          "dlm-invoice-42-pyehckiqzvllc3mituj7ddnpsq",
		"鍵":                      "dlm-24nngsf6yzmoqmglb2az23ssug",
		strings.Repeat("x", 512): "dlm-xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx-akpkhjjaalosmv5yq5hzb4afbg",
	} {
		if got := leaseName("dlm", key); got != want {
			t.Errorf("key %q has the name %s, want %s", key, got, want)
		}
	}
}

func TestBadArguments(t *testing.T) {
	const server = "https://127.0.0.1:1"
	for _, tt := range []struct {
		server string
		opts   Options
		want   string
	}{
		{server, Options{}, "Options.Namespace is empty"},
		{"127.0.0.1:1", Options{Namespace: "ns"}, "https://HOST"},
		{"https://u:S3CRET@127.0.0.1:1", Options{Namespace: "ns"}, "https://HOST"},
		{server, Options{Namespace: "../x"}, "the namespace is"},
		{server, Options{Namespace: "ns", Prefix: "App"}, "the prefix is"},
		{server, Options{Namespace: "ns", ClockSkew: -1}, "Options.ClockSkew"},
		{server, Options{Namespace: "ns", LivenessWindow: 1}, "LivenessWindow"},
	} {
		_, err := New(&http.Client{Transport: failing(io.EOF)}, tt.server, &tt.opts)
		if !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "S3CRET") {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}
