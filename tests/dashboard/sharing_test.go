package dashboard_test

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/servers"
)

// poolsAndShards has markup in every name that a user chooses.
func poolsAndShards(b browser) {
	store := "redis://" + servers.StartRedis(b, nil).Addr()
	ui := b.serve("ui", "--backend", store)
	b.open(ui.url + "/ui/#sharing")
	b.await("#view", "No pool or shard group is in use")

	m, name := b.manager(store, markupLabel), markupKey+strings.Repeat("x", 200)
	b.Acquire(b.manager(store, "repair"), name+"/broken", time.Hour)
	_, _, err := dlm.AcquireAny(b.Ctx(), m, name, []string{"broken", markupKey + "\u202e"}, time.Hour, nil)
	b.Must(err)
	group, err := dlm.NewShardGroup(m, name+"-group", 8, nil)
	b.Must(err)
	ctx, leave := context.WithCancel(b.Context())
	left := make(chan error)
	go func() {
		left <- group.Run(ctx, func(ctx context.Context, _ int) error {
			<-ctx.Done()
			return nil
		})
	}()
	defer func() {
		leave()
		b.Must(<-left)
	}()

	for _, text := range []string{markupKey + `\u{202e}`, markupLabel, "in use", "repair", "out of service"} {
		b.await("#pool-0-table", text)
	}
	b.await("#group-0-table", markupLabel)
	b.await("#group-0-table", "0-7")
	b.await("h2", name)
	b.want("document.querySelectorAll('main img, body script').length", "0")
	b.checkLayout("sharing")
	b.click("#pool-0-table a")
	b.await("#holders-table", markupLabel)
	b.await("#holders-table", "(pool item)")

	takeover, err := dlm.NewTakeover(m, "job", time.Hour, nil)
	b.Must(err)
	var ticks sync.WaitGroup
	ctx, stop := context.WithCancel(b.Context())
	defer ticks.Wait()
	defer stop()
	for range 2 {
		ticks.Go(func() {
			_ = takeover.Do(ctx, "1", func(ctx context.Context) error { // it ends with the cancellation
				<-ctx.Done()
				return ctx.Err()
			})
		})
	}
	b.open(ui.url + "/ui/#key?key=job%401")
	b.await("#holders-table", "(running job)")
	b.await("#standbys-table", markupLabel)
	b.open(ui.url + "/ui/#locks")
	for _, role := range []string{"(pool item)", "(group member)", "(shard)", "(running job)", "(standby)"} {
		b.await("#locks-table", role)
	}
	b.want(`/[+](item|run|standby)|shards=/.test(document.querySelector('main').innerText)`, "false")
	b.want("document.querySelectorAll('main img, body script').length", "0")
}
