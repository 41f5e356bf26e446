package server

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sync/semaphore"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/dashboard"
)

// Per-client limits on work in progress.
const (
	maxRequests    = 1024 // of each kind, except streams and waiting calls
	maxSteps       = 2048 // acquisitions beyond it wait, and so do releases
	maxLookups     = 32   // reads of one key; further ones wait
	maxClientScans = 2    // listings and history queries; further ones wait
	// maxSingleCalls bounds the LockService calls that are at the store. The others
	// wait without using the CPU, so a flood does not delay other callers.
	maxSingleCalls = 128
)

const (
	// stallGrace is how long a request may wait for its caller while others need its room.
	stallGrace = 2 * time.Second
	// streamWriteTimeout ends an event stream that is not read, and so frees its backlog.
	streamWriteTimeout = 30 * time.Second
)

// budget counts one client's work in progress. Each kind has its own share.
type budget struct {
	holding   *pool // what a holder needs; also a batch until it turns out to acquire
	acquiring *pool // batches with acquisitions
	reads     *pool
	pages     *pool // metrics and the dashboard
	waits     *pool
	streams   *pool
	snapshots *pool
	other     *pool

	acquisitions, releases   *semaphore.Weighted
	lookups, scans           *semaphore.Weighted
	singleTries, singleHolds *semaphore.Weighted // TryLock; Extend and Release
	queries, reports         *semaphore.Weighted // of the history
}

func newBudget() *budget {
	return &budget{
		holding: newPool(0), acquiring: newPool(stallGrace), reads: newPool(stallGrace), pages: newPool(stallGrace),
		waits: newPool(stallGrace), streams: newPool(stallGrace), snapshots: newPool(5 * stallGrace), other: newPool(stallGrace),
		acquisitions: semaphore.NewWeighted(maxSteps), releases: semaphore.NewWeighted(maxSteps),
		lookups: semaphore.NewWeighted(maxLookups), scans: semaphore.NewWeighted(maxClientScans),
		singleTries: semaphore.NewWeighted(maxSingleCalls), singleHolds: semaphore.NewWeighted(maxSingleCalls),
		queries: semaphore.NewWeighted(1), reports: semaphore.NewWeighted(maxSingleCalls),
	}
}

func (b *budget) poolFor(r *http.Request) *pool {
	switch r.URL.Path {
	case dlmv1connect.DriverServiceBatchProcedure, dlmv1connect.DriverServiceInfoProcedure,
		dlmv1connect.LockServiceExtendProcedure, dlmv1connect.LockServiceReleaseProcedure:
		return b.holding
	case dlmv1connect.LockServiceGetProcedure, dlmv1connect.LockServiceListProcedure, dlmv1connect.HistoryServiceQueryProcedure:
		return b.reads
	case dlmv1connect.LockServiceAcquireProcedure:
		return b.waits
	case dlmv1connect.DriverServiceListenProcedure:
		return b.streams
	case dlmv1connect.ClusterServiceSnapshotProcedure:
		return b.snapshots
	}
	if r.URL.Path == "/metrics" || strings.HasPrefix(r.URL.Path, dashboard.APIPath) {
		return b.pages
	}
	return b.other
}

// budgets are indexed by client name, so they survive a reload.
type budgets struct {
	mu     sync.Mutex
	byName map[string]*budget
}

func (b *budgets) of(c *access.Client) *budget {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byName == nil {
		b.byName = make(map[string]*budget)
	}
	if b.byName[c.Name] == nil {
		b.byName[c.Name] = newBudget()
	}
	return b.byName[c.Name]
}

// readWithinBudget runs a read whose size is not known beforehand. It drops a
// result that does not fit the client's pool, waits for room, and reads again.
func readWithinBudget(ctx context.Context, admit func(context.Context) error, read func() ([]driver.KeyInfo, error)) ([]driver.KeyInfo, error) {
	e := exchangeOf(ctx)
	for {
		if err := admit(ctx); err != nil {
			return nil, err
		}
		infos, err := read()
		size := responseCost(infos)
		if err != nil || e.tryReserve(size) {
			return infos, err
		}
		e.endTurn()
		e.shrink()
		if e.reserve(ctx, size+size/8) != nil { // the result may grow meanwhile
			return nil, errNoRoom
		}
	}
}

// responseCost estimates the memory for a result, its message and its encoding.
func responseCost(infos []driver.KeyInfo) (size int) {
	const perRecord, copies = 600, 3
	for _, info := range infos {
		size += perRecord + copies*len(info.Key)
		for _, h := range info.Holders {
			size += perRecord + copies*len(h.Owner)
		}
		for _, w := range info.Waiters {
			size += perRecord + copies*len(w.Owner)
		}
	}
	return size
}

// metricsCost estimates the memory of one scrape, which its writes do not show.
const metricsCost = 1 << 20

func (s *Server) withCost(size int, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), storeTimeout)
		defer cancel()
		if exchangeOf(ctx).reserve(ctx, size) != nil {
			s.reject(w, r, errNoRoom)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// serialSnapshots gives each client one snapshot at a time, as each is a copy of all locks.
type serialSnapshots struct {
	dlmv1connect.ClusterServiceHandler
}

func (s serialSnapshots) Snapshot(
	ctx context.Context, req *dlmv1.SnapshotRequest, stream *connect.ServerStream[dlmv1.SnapshotResponse],
) error {
	if exchangeOf(ctx).reserve(ctx, poolBytes) != nil {
		return errNoRoom
	}
	return s.ClusterServiceHandler.Snapshot(ctx, req, stream)
}
