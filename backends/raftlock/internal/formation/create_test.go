package formation

import (
	"errors"
	"testing"
	"time"
)

// A majority of new nodes is not enough: the silent peer may have the cluster that they have lost.
func TestCreationNeedsAllPeers(t *testing.T) {
	now := time.Unix(1e9, 0)
	settings := Settings{Self: endpointsOf("a")[0], Peers: []string{"a", "b", "c"}}
	m := New(settings, Record{}, now).At(Local{}, now)
	m.Begin()
	peers := responsesOf("bc", "", "", "")
	for i := range peers {
		peers[i].Peers = settings.Peers
	}
	if plan, err := m.Plan(peers); err != nil || len(plan.Founders) != 3 {
		t.Errorf("with all peers: %+v, %v; want three founders", plan, err)
	}
	peers[1] = Response{Addr: "c", Err: errUnreachable}
	if plan, err := m.Plan(peers); !errors.Is(err, errUnreachable) || len(plan.Founders) != 0 {
		t.Errorf("with a silent peer: %+v, %v; want its error", plan, err)
	}
}
