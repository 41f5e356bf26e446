package apiconv

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

var typedErrors = []error{
	&driver.HeldError{Key: "k", Holder: "o", Token: 1, Remaining: 2, Position: 3, Ticket: 4, Reason: "r"},
	&driver.LostError{Key: "k", Token: 1, Reason: driver.ReasonTaken},
	&driver.LimitError{Key: "k", Want: 1, Have: 2},
	&driver.DeadlockError{Circle: []driver.DeadlockWait{{Owner: "o", Key: "k"}}},
}

func transmit(err error) error { return DecodeError(Detail(Status(EncodeError(err)))) }

func TestTypedErrorsSurvive(t *testing.T) {
	for _, err := range typedErrors {
		if got := transmit(fmt.Errorf("wrapped: %w", err)); !reflect.DeepEqual(got, err) {
			t.Errorf("got %#v, want %#v", got, err)
		}
	}
}

func TestStoreFailuresStayInDoubt(t *testing.T) {
	// The daemon's closed store or context must not look like the client's own.
	for _, err := range []error{driver.ErrClosed, context.Canceled, errors.New("\xff")} {
		if got := transmit(err); !storeerr.InDoubt(got) || errors.Is(got, err) || storeerr.InDoubt(transmit(NotApplied(err))) {
			t.Errorf("%v became %#v", err, got)
		}
	}
}

func TestUnreachableStoreIsReported(t *testing.T) {
	for err, want := range map[error]bool{&driver.UnreachableError{Err: io.EOF}: true, &net.OpError{Err: io.EOF}: true, io.EOF: false} {
		if got := transmit(err); errors.As(got, new(*driver.UnreachableError)) != want || !errors.Is(got, ErrUnavailable) {
			t.Errorf("%#v became %#v", err, got)
		}
	}
}

func TestRefusalsCanPass(t *testing.T) {
	byStore := &driver.RefusedError{Err: errors.New("wrong password")}
	for _, err := range []error{byStore, Refusef(ErrUnauthenticated, "x"), Refusef(ErrPermissionDenied, "x"), Refusef(ErrQuotaExceeded, "x")} {
		if got := transmit(err); !Refused(got) || storeerr.InDoubt(got) || storeerr.InDoubt(err) {
			t.Errorf("%v became %#v, want a refusal without an effect", err, got)
		}
	}
	// A client that does not know the new field must retry.
	message := EncodeError(byStore)
	message.StoreRefused = false
	if got := DecodeError(message); errors.Is(got, driver.ErrInvalid) || !errors.Is(got, driver.ErrNotApplied) {
		t.Errorf("an older client sees %#v", got)
	}
	if got := transmit(Invalidf("x")); Refused(got) {
		t.Errorf("an invalid request became %#v", got)
	}
}

func FuzzDecodeEvent(f *testing.F) {
	for _, err := range append([]error{nil, Refusef(ErrQuotaExceeded, "full")}, typedErrors...) {
		data, _ := proto.Marshal(EncodeEvent(driver.Event{Kind: driver.EventLost, Lease: driver.Lease{Key: "k", TTL: 1}, Err: err}))
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var message dlmv1.Event
		if proto.Unmarshal(data, &message) != nil {
			return
		}
		e := DecodeEvent(&message)
		if (e.Err == nil) != (message.Error == nil) || (e.Kind == driver.EventGrant) != (message.Kind == dlmv1.Event_KIND_GRANT) {
			t.Errorf("%v became %+v", &message, e)
		}
		if again := DecodeEvent(EncodeEvent(e)); again.Lease != e.Lease || storeerr.InDoubt(again.Err) != storeerr.InDoubt(e.Err) {
			t.Errorf("%+v became %+v", e, again)
		}
	})
}
