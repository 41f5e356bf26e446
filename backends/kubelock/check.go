package kubelock

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// verbs are those that the client needs on Leases.
var verbs = []string{"get", "list", "watch", "create", "update", "delete"}

// Check implements [driver.Checker]. It checks the permissions, creates a Lease in
// a dry run, and examines the response for the server's clock and the priority level.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if b.closed.Load() {
		return nil, driver.ErrClosed
	}
	server, _ := url.Parse(b.store.server) // New has checked it
	c := checker{b.store, &doctor.Report{Server: server.Host}}
	if c.checkServer(ctx) {
		c.checkPermissions(ctx)
		c.checkWrite(ctx)
	}
	if ctx.Err() != nil {
		return nil, transportError(ctx, nil)
	}
	return c.Findings, nil
}

type checker struct {
	*store
	*doctor.Report
}

func (c checker) checkServer(ctx context.Context) (responds bool) {
	var version struct {
		typeMeta
		GitVersion string
	}
	_, err := c.call(ctx, request{http.MethodGet, "/version", nil}, &version, "")
	if e, ok := errors.AsType[*ServerError](err); ok && e.Problem == ProblemPermission {
		c.Addf("version", driver.SeverityUnknown, "", "the client may not read the server's version")
		return true
	}
	if err != nil {
		c.Addf("connection", driver.SeverityCritical, "", "%v", err)
		return false
	}
	c.Addf("version", driver.SeverityOK, "", "Kubernetes %.40q", version.GitVersion)
	return true
}

func (c checker) checkPermissions(ctx context.Context) {
	type review struct {
		typeMeta
		Spec   map[string]map[string]string `json:"spec"`
		Status struct{ Allowed bool }       `json:"status,omitzero"`
	}
	const api, kind = "authorization.k8s.io/v1", "SelfSubjectAccessReview"
	complete := true
	for _, verb := range verbs {
		r := &review{typeMeta: typeMeta{api, kind}, Spec: map[string]map[string]string{
			"resourceAttributes": {"namespace": c.opts.Namespace, "verb": verb, "group": group, "resource": "leases"},
		}}
		var result review
		if _, err := c.call(ctx, request{http.MethodPost, "/apis/" + api + "/selfsubjectaccessreviews", r}, &result, kind); err != nil {
			c.Addf("permissions", driver.SeverityUnknown, "", "cannot review the verb %s: %v", verb, err)
			return
		}
		if result.Status.Allowed {
			continue
		}
		severity, effect := driver.SeverityCritical, "locks do not work"
		switch verb {
		case "list":
			severity, effect = driver.SeverityWarning, "locks cannot be listed or swept, and waiters poll"
		case "watch":
			severity, effect = driver.SeverityWarning, "waiters poll"
		case "delete":
			effect = "every key leaves a Lease for ever"
		}
		c.Addf("permissions", severity, roleFix(c.opts.Namespace), "the client lacks the verb %s on Leases, so %s", verb, effect)
		complete = false
	}
	if complete {
		c.Addf("permissions", driver.SeverityOK, "", "the client has every verb that it needs on Leases")
	}
}

// checkWrite meets the namespace's state, its quota and the admission policies.
func (c checker) checkWrite(ctx context.Context) {
	probe, _ := newLease(c.opts.Prefix, "", cas.Write{Key: "doctor-" + rand.Text(), Data: []byte("{}")}) // only a version can fail
	var l lease
	header, err := c.call(ctx, request{http.MethodPost, c.leases + "?dryRun=All&fieldManager=" + fieldManager, probe}, &l, "Lease")
	switch {
	case err != nil:
		c.Addf("namespace", driver.SeverityCritical, "", "cannot create a Lease in namespace %s: %v", c.opts.Namespace, err)
		return
	case l.Metadata.Annotations[recordAnnotation] != "{}":
		c.Addf("namespace", driver.SeverityCritical, "", "%v", errRecordChanged)
	default:
		c.Addf("namespace", driver.SeverityOK, "", "Leases can be created in namespace %s", c.opts.Namespace)
	}
	c.checkClock(l.written(), serverTime(header))
	c.checkPriority(ctx, header.Get("X-Kubernetes-Pf-Prioritylevel-Uid"))
}

func (c checker) checkClock(written, now time.Time) {
	const effect = "so a process that tries once never takes over an expired lock"
	switch offset := time.Until(now.Add(time.Second / 2)).Abs().Round(time.Second); {
	case c.opts.IgnoreServerClock:
		c.Addf("clock", driver.SeverityOK, "", "the server's clock is ignored, %s", effect)
	case now.IsZero():
		c.Addf("clock", driver.SeverityWarning, "connect directly, or through a TCP load balancer", "a proxy may have replaced the Date header, %s", effect)
	case written.IsZero():
		c.Addf("clock", driver.SeverityWarning, "let Leases keep their managedFields", "the server does not record the time of a write, %s", effect)
	case offset > c.opts.ClockSkew+time.Second:
		c.Addf("clock", driver.SeverityWarning, "synchronize the clocks, raise clock_skew, or set server_clock=false",
			"the clocks of the server and of this machine differ by %v; locks expire early if those of two API servers differ by more than %v",
			offset, c.opts.ClockSkew)
	default:
		c.Addf("clock", driver.SeverityOK, "", "the server's clock agrees with this machine's; those of all API servers must agree within %v", c.opts.ClockSkew)
	}
}

// checkPriority needs a cluster-wide permission for the level's name. Responses have only its UID.
func (c checker) checkPriority(ctx context.Context, uid string) {
	if uid == "" {
		c.Addf("priority level", driver.SeverityOK, "", "the server does not report a priority level")
		return
	}
	var levels struct {
		typeMeta
		Items []struct{ Metadata struct{ UID, Name string } }
	}
	const path = "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations"
	_, _ = c.call(ctx, request{http.MethodGet, path, nil}, &levels, "PriorityLevelConfigurationList") // a failure leaves no items
	for _, level := range levels.Items {
		switch name := level.Metadata.Name; {
		case level.Metadata.UID != uid:
			continue
		case slices.Contains([]string{"workload-low", "global-default", "catch-all"}, name):
			c.Addf("priority level", driver.SeverityWarning, "apply packaging/kubernetes/flowschema.yaml",
				"requests have the priority level %s, where other clients can delay renewals", name)
		default:
			c.Addf("priority level", driver.SeverityOK, "", "requests have the priority level %s", name)
		}
		return
	}
	c.Addf("priority level", driver.SeverityOK, "", "requests have the priority level with UID %.40q; for its name, run "+
		"\"kubectl get prioritylevelconfigurations -o custom-columns=NAME:.metadata.name,UID:.metadata.uid\"", uid)
}
