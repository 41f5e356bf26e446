// Package kubelock stores locks in Kubernetes Lease objects.
//
// [New] takes an HTTP client that authenticates its requests, such as the one from
// client-go's rest.HTTPClientFor. This package imports only the standard library.
// Package [github.com/go-dlm/dlm/backends/kubelock/kubeurl] opens the URL
// kubernetes://NAMESPACE with a pod's service account or a kubeconfig.
// See docs/stores/kubernetes.md for limits, failure behaviour and the stored format.
//
// # Guarantees
//
// Each key is one Lease, which every step replaces on condition of its UID and
// resource version. Waiters are served in order. Shared locks, permits, downgrade
// and resize are supported. Tokens rise strictly, unless etcd is restored from a backup.
//
// A new process learns the age of a lease from the API servers' clocks. These must
// agree within [Options.ClockSkew], and must not step forward by more.
//
// # Permissions
//
// The client needs the verbs get, list, watch, create, update and delete on
// leases.coordination.k8s.io in its namespace; see packaging/kubernetes/role.yaml.
//
// # Errors
//
// A [*ServerError] describes a request that was rejected. It is inside a
// [driver.RefusedError] if the credentials or the cluster's setup must change.
// Throttling and a failure to connect match [driver.ErrNotApplied]. After any other
// failure, such as a timeout or a 5xx status, the outcome is unknown.
package kubelock
