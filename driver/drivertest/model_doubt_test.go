package drivertest

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A waiter that has missed its hand-over may still have its position in a real store.
func TestModelDoubtsAMissedHandOver(t *testing.T) {
	const life = time.Second
	m := newModel(life)
	request := func(owner string) driver.Request {
		return driver.Request{Key: "k", Owner: owner, TTL: time.Minute, Limit: 1, Enqueue: true}
	}
	held := m.acquire(request("holder"))
	m.acquire(request("waiter"))
	m.release("k", "holder", held.granted)
	m.now = life + life/2
	if until, end := m.doubt(0, 0), m.end(); until != 2*life+1 || end != 2*life {
		t.Errorf("the doubt lasts until %v and everything ends at %v, want %v", until, end, 2*life)
	}
}
