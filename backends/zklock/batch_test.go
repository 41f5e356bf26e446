package zklock

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/go-zookeeper/zk"
)

// fakeServer answers transactions when it is told to, each operation with its path.
type fakeServer struct {
	mu       sync.Mutex
	requests [][]string
	answer   chan error // to those that are on their way
}

func (f *fakeServer) commit(ops transaction) ([]zk.MultiResponse, error) {
	var paths []string
	for _, op := range ops {
		paths = append(paths, op.(*zk.DeleteRequest).Path)
	}
	f.mu.Lock()
	f.requests = append(f.requests, paths)
	f.mu.Unlock()
	if err := <-f.answer; err != nil {
		return make([]zk.MultiResponse, len(ops)), err
	}
	res := make([]zk.MultiResponse, len(ops))
	for i, path := range paths {
		if path == "refused" {
			return res, zk.ErrNoNode
		}
		res[i].String = path
	}
	return res, nil
}

// Transactions that are made while others are on their way go as one, and each has its
// own answer.
func TestBatchResults(t *testing.T) {
	cut := errors.New("the connection is lost")
	for _, tt := range []struct {
		name   string
		paths  []string // two of the second call, one of each other
		answer error
		want   map[string]error
		alone  int // how many requests there are after the shared one
	}{
		{"all is well", []string{"a", "b", "b2", "c"}, nil, nil, 0},
		{"one is refused", []string{"a", "refused", "b2", "c"}, nil, map[string]error{"refused": zk.ErrNoNode}, 3},
		{"nobody knows", []string{"a", "b", "b2", "c"}, cut, map[string]error{"a": cut, "b": cut, "c": cut}, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fakeServer{answer: make(chan error)}
				s := &session{sender: newSender(nil, f.commit)}
				var wg sync.WaitGroup
				call := func(want error, paths ...string) {
					var ops transaction
					for _, path := range paths {
						ops = append(ops, &zk.DeleteRequest{Path: path})
					}
					wg.Go(func() {
						res, err := s.submit(paths[0], ops)
						if !errors.Is(err, want) || want == nil && err != nil {
							t.Errorf("%q: %v, want %v", paths, err, want)
						}
						var got []string
						for _, r := range res {
							got = append(got, r.String)
						}
						if err == nil && !slices.Equal(got, paths) {
							t.Errorf("%q got the answers to %q", paths, got)
						}
					})
					synctest.Wait()
				}
				for i := range maxBatchesInFlight {
					call(nil, fmt.Sprint("busy", i))
				}
				call(tt.want[tt.paths[0]], tt.paths[0])
				call(tt.want[tt.paths[1]], tt.paths[1:3]...)
				call(tt.want[tt.paths[3]], tt.paths[3])
				if len(f.requests) != maxBatchesInFlight {
					t.Fatalf("%q were sent while others were on their way", f.requests)
				}
				f.answer <- nil
				synctest.Wait()
				if got := f.requests[maxBatchesInFlight]; !slices.Equal(got, tt.paths) {
					t.Fatalf("%q went together, want %q", got, tt.paths)
				}
				f.answer <- nil
				f.answer <- tt.answer
				for range tt.alone {
					f.answer <- nil
				}
				wg.Wait()
				if got := len(f.requests) - maxBatchesInFlight - 1; got != tt.alone {
					t.Errorf("%d were made alone, want %d", got, tt.alone)
				}
				s.sender.Close()
			})
		})
	}
}

// The largest transactions never add up to a request that the server would drop.
func TestBatchFitsInBuffer(t *testing.T) {
	for _, users := range []int{1, 1000} {
		synctest.Test(t, func(t *testing.T) {
			acl := slices.Repeat(zk.DigestACL(zk.PermAll, "user", "password"), users)
			size := maxNodeBytes + 2*maxParentBytes + 2*users*len(acl[0].Scheme+acl[0].ID)
			respond := make(chan struct{})
			s := &session{sender: newSender(acl, func(ops transaction) (results, error) {
				if len(ops)*size > maxSessionBytes {
					t.Errorf("a batch has %d transactions of up to %d bytes", len(ops), size)
				}
				<-respond
				return make(results, len(ops)), nil
			})}
			defer s.sender.Close()
			var wg sync.WaitGroup
			for i := range 200 {
				wg.Go(func() {
					if _, err := s.submit(fmt.Sprint(i), transaction{&zk.CreateRequest{Acl: acl}}); err != nil {
						t.Error(err)
					}
				})
			}
			synctest.Wait()
			close(respond)
			wg.Wait()
		})
	}
}

func TestEndedSessionIsNotAClosedBackend(t *testing.T) {
	s := &session{sender: newSender(nil, nil)}
	s.sender.Close()
	if _, err := s.submit("k", nil); !errors.Is(err, zk.ErrClosing) {
		t.Errorf("submit = %v, want %v", err, zk.ErrClosing)
	}
}
