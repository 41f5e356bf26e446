//go:build !no_kubernetes

package main

import (
	"errors"

	"k8s.io/klog/v2"

	"github.com/go-dlm/dlm/backends/kubelock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

func init() {
	klog.SetLogger(klog.Logger{}) // discards client-go's log; the next request reports the same failure
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*kubelock.ServerError)) })
	failure.RegisterBusy(func(err error) bool {
		server, ok := errors.AsType[*kubelock.ServerError](err)
		return ok && server.Problem == kubelock.ProblemThrottled
	})
	urlHelp["kubernetes"] = `  kubernetes://[NAMESPACE]                              as kubectl, or in a pod
      Parameters: context, kubeconfig, service_account_dir, prefix,
      liveness_window, clock_skew, server_clock. Environment: KUBECONFIG.`
}
