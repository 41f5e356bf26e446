package drivertest

import (
	"context"

	"github.com/go-dlm/dlm/driver"
)

// Hooks replaces methods of a backend. A nil field keeps the original method.
type Hooks struct {
	Acquire      func(ctx context.Context, req driver.Request) (driver.Lease, error)
	Extend       func(ctx context.Context, batch []driver.Renewal)
	Release      func(ctx context.Context, lease driver.Lease) error
	Properties   func() driver.Properties
	Close        func() error
	Listen       func(ctx context.Context, manager string, handle func(driver.Event)) error
	Inspect      func(ctx context.Context, key string) (driver.KeyInfo, error)
	List         func(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error)
	ForceRelease func(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error)
	Downgrade    func(ctx context.Context, lease driver.Lease) error
	AcquireAll   func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error)
	Resize       func(ctx context.Context, req driver.Request, from int) (driver.Lease, error)
}

// Intercept returns a backend that calls the hooks instead of b's methods.
// [driver.As] finds the same optional interfaces on it as on b. Hooks for other
// interfaces are never called.
func Intercept(b driver.Backend, h Hooks) driver.Backend {
	var out driver.Backend = &intercepted{Backend: b, hooks: h}
	if n, ok := driver.As[driver.Notifier](b); ok {
		out = &withNotifier{Backend: out, Notifier: n, listen: h.Listen}
	}
	if i, ok := driver.As[driver.Inspector](b); ok {
		out = &withInspector{Backend: out, Inspector: i, inspect: h.Inspect, list: h.List}
	}
	if f, ok := driver.As[driver.Forcer](b); ok {
		out = &withForcer{Backend: out, Forcer: f, force: h.ForceRelease}
	}
	if d, ok := driver.As[driver.Downgrader](b); ok {
		out = &withDowngrader{Backend: out, Downgrader: d, downgrade: h.Downgrade}
	}
	if m, ok := driver.As[driver.MultiAcquirer](b); ok {
		out = &withMultiAcquirer{Backend: out, MultiAcquirer: m, acquireAll: h.AcquireAll}
	}
	if r, ok := driver.As[driver.Resizer](b); ok {
		out = &withResizer{Backend: out, Resizer: r, resize: h.Resize}
	}
	return out
}

// Hidden selects the optional interfaces that [Hide] removes.
type Hidden struct {
	Notifier, Inspector, Forcer, Downgrader, MultiAcquirer, Resizer bool
}

// Hide returns b without some of its optional interfaces. It always hides [driver.Detacher].
func Hide(b driver.Backend, hidden Hidden) driver.Backend {
	var out driver.Backend = opaque{b, hidden}
	if n, ok := driver.As[driver.Notifier](b); ok && !hidden.Notifier {
		out = &withNotifier{Backend: out, Notifier: n}
	}
	if i, ok := driver.As[driver.Inspector](b); ok && !hidden.Inspector {
		out = &withInspector{Backend: out, Inspector: i}
	}
	if f, ok := driver.As[driver.Forcer](b); ok && !hidden.Forcer {
		out = &withForcer{Backend: out, Forcer: f}
	}
	if d, ok := driver.As[driver.Downgrader](b); ok && !hidden.Downgrader {
		out = &withDowngrader{Backend: out, Downgrader: d}
	}
	if m, ok := driver.As[driver.MultiAcquirer](b); ok && !hidden.MultiAcquirer {
		out = &withMultiAcquirer{Backend: out, MultiAcquirer: m}
	}
	if r, ok := driver.As[driver.Resizer](b); ok && !hidden.Resizer {
		out = &withResizer{Backend: out, Resizer: r}
	}
	return out
}

// opaque has no Unwrap method, so [driver.As] finds no optional interface behind it.
type opaque struct {
	driver.Backend
	hidden Hidden
}

// Properties clears the properties of the hidden interfaces.
func (o opaque) Properties() driver.Properties {
	p := o.Backend.Properties()
	p.Downgrade = p.Downgrade && !o.hidden.Downgrader
	p.MultiAcquire = p.MultiAcquire && !o.hidden.MultiAcquirer
	p.Resize = p.Resize && !o.hidden.Resizer
	p.Detach = false
	return p
}

type intercepted struct {
	driver.Backend
	hooks Hooks
}

func (i *intercepted) Unwrap() driver.Backend { return i.Backend }

func (i *intercepted) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if i.hooks.Acquire != nil {
		return i.hooks.Acquire(ctx, req)
	}
	return i.Backend.Acquire(ctx, req)
}

func (i *intercepted) Extend(ctx context.Context, batch []driver.Renewal) {
	if i.hooks.Extend != nil {
		i.hooks.Extend(ctx, batch)
		return
	}
	i.Backend.Extend(ctx, batch)
}

func (i *intercepted) Release(ctx context.Context, lease driver.Lease) error {
	if i.hooks.Release != nil {
		return i.hooks.Release(ctx, lease)
	}
	return i.Backend.Release(ctx, lease)
}

func (i *intercepted) Properties() driver.Properties {
	if i.hooks.Properties != nil {
		return i.hooks.Properties()
	}
	return i.Backend.Properties()
}

func (i *intercepted) Close() error {
	if i.hooks.Close != nil {
		return i.hooks.Close()
	}
	return i.Backend.Close()
}

// Each optional interface is a separate wrapper, so that any subset can be built.

type withNotifier struct {
	driver.Backend
	driver.Notifier
	listen func(context.Context, string, func(driver.Event)) error
}

func (w *withNotifier) Unwrap() driver.Backend { return w.Backend }

func (w *withNotifier) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if w.listen != nil {
		return w.listen(ctx, manager, handle)
	}
	return w.Notifier.Listen(ctx, manager, handle)
}

type withInspector struct {
	driver.Backend
	driver.Inspector
	inspect func(context.Context, string) (driver.KeyInfo, error)
	list    func(context.Context, string, string, int) ([]driver.KeyInfo, error)
}

func (w *withInspector) Unwrap() driver.Backend { return w.Backend }

func (w *withInspector) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	if w.inspect != nil {
		return w.inspect(ctx, key)
	}
	return w.Inspector.Inspect(ctx, key)
}

func (w *withInspector) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if w.list != nil {
		return w.list(ctx, prefix, after, limit)
	}
	return w.Inspector.List(ctx, prefix, after, limit)
}

type withForcer struct {
	driver.Backend
	driver.Forcer
	force func(context.Context, string, int64) ([]driver.HolderInfo, error)
}

func (w *withForcer) Unwrap() driver.Backend { return w.Backend }

func (w *withForcer) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	if w.force != nil {
		return w.force(ctx, key, token)
	}
	return w.Forcer.ForceRelease(ctx, key, token)
}

type withDowngrader struct {
	driver.Backend
	driver.Downgrader
	downgrade func(context.Context, driver.Lease) error
}

func (w *withDowngrader) Unwrap() driver.Backend { return w.Backend }

func (w *withDowngrader) Downgrade(ctx context.Context, lease driver.Lease) error {
	if w.downgrade != nil {
		return w.downgrade(ctx, lease)
	}
	return w.Downgrader.Downgrade(ctx, lease)
}

type withMultiAcquirer struct {
	driver.Backend
	driver.MultiAcquirer
	acquireAll func(context.Context, []driver.Request) ([]driver.Lease, error)
}

func (w *withMultiAcquirer) Unwrap() driver.Backend { return w.Backend }

func (w *withMultiAcquirer) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	if w.acquireAll != nil {
		return w.acquireAll(ctx, reqs)
	}
	return w.MultiAcquirer.AcquireAll(ctx, reqs)
}

type withResizer struct {
	driver.Backend
	driver.Resizer
	resize func(context.Context, driver.Request, int) (driver.Lease, error)
}

func (w *withResizer) Unwrap() driver.Backend { return w.Backend }

func (w *withResizer) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	if w.resize != nil {
		return w.resize(ctx, req, from)
	}
	return w.Resizer.Resize(ctx, req, from)
}
