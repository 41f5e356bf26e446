//go:build clientgo

package main

import (
	"context"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	coordination "k8s.io/client-go/kubernetes/typed/coordination/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/leaderelection"
	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"k8s.io/klog/v2"
)

// Package leaderelection imports the clients of all Kubernetes APIs, which take over a
// minute to compile. The build tag keeps them out of other builds.
func init() {
	klog.SetLogger(klog.Logger{})
	elections["client-go"] = campaignWithClientGo
}

// campaignWithClientGo has the settings of Kubernetes' own controllers, and releases at the end.
func campaignWithClientGo(ctx context.Context, c candidate) error {
	client, err := coordination.NewForConfigAndClient(&rest.Config{Host: c.server}, c.client)
	if err != nil {
		return err
	}
	elector, err := leaderelection.NewLeaderElector(leaderelection.LeaderElectionConfig{
		Lock: &resourcelock.LeaseLock{
			LeaseMeta: metav1.ObjectMeta{Namespace: c.namespace, Name: "leader"}, Client: client,
			LockConfig: resourcelock.ResourceLockConfig{Identity: c.name},
		},
		LeaseDuration: 15 * time.Second, RenewDeadline: 10 * time.Second, RetryPeriod: 2 * time.Second, ReleaseOnCancel: true,
		Callbacks: leaderelection.LeaderCallbacks{OnStartedLeading: func(context.Context) { c.elected() }, OnStoppedLeading: func() {}},
	})
	if err == nil {
		elector.Run(ctx)
	}
	return err
}
