package remotelock

import (
	"cmp"
	"context"
	"io"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// Listen implements [driver.Notifier]. It returns when the backend changes nodes,
// because events come from the node that received the request. If the store has
// no events, neither has Listen, and the manager polls.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	n, err := b.nodes.get(ctx)
	if err := cmp.Or(err, apiconv.CheckText("manager", manager, apiconv.MaxOwnerLen)); err != nil {
		return err
	}
	streamCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.current, cancel)()
	stream, err := n.steps.Listen(streamCtx, &dlmv1.ListenRequest{Manager: manager})
	if err != nil {
		return b.rpcError(ctx, n, err)
	}
	defer stream.Close()
	for stream.Receive() {
		for _, e := range stream.Msg().Events {
			handle(apiconv.DecodeEvent(e))
		}
	}
	// The node ends streams on a leader change, which is no reason to avoid it.
	if detail := apiconv.Detail(stream.Err()); detail != nil {
		return cmp.Or(contextError(ctx), apiconv.DecodeError(detail))
	}
	return b.rpcError(ctx, n, cmp.Or(stream.Err(), io.ErrUnexpectedEOF))
}
