package dlm_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/memlock"
)

// A node leads until its work fails. It then resigns, so that another can take over.
func ExampleLeaderElection() {
	m, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	election, err := dlm.NewLeaderElection(m, "billing/leader", "node-1", nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	serve := func(_ context.Context, term int64) error {
		fmt.Println("leading term", term) // a real leader works until its context ends
		return errors.New("the disk is full")
	}
	for {
		err = election.Lead(ctx, serve)
		if !errors.Is(err, dlm.ErrLost) || ctx.Err() != nil {
			break
		}
	}
	fmt.Println("resigned:", err)
	fmt.Println("leader:", election.IsLeader())
	// Output:
	// leading term 1
	// resigned: the disk is full
	// leader: false
}

func ExampleLeaderElection_Run() {
	m, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	election, err := dlm.NewLeaderElection(m, "billing/leader", "node-1", nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	err = election.Run(ctx, &dlm.ElectionCallbacks{
		OnElected: func(ctx context.Context, term int64) {
			leader, err := election.Leader(ctx)
			fmt.Println("leading term", term, "as", leader.NodeID, err)
			_ = election.Stop(ctx) // returning alone would not end the term
		},
		OnLost: func(term int64) { fmt.Println("no longer leading term", term) },
	})
	fmt.Println(err)
	// Output:
	// leading term 1 as node-1 <nil>
	// no longer leading term 1
	// <nil>
}
