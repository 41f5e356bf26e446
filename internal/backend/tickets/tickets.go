// Package tickets decides who holds a key in stores that keep only an ordered
// list of tickets: etcd, ZooKeeper and Consul.
package tickets

import "github.com/go-dlm/dlm/driver"

// Kind is what a ticket asks for. The zero value stands for a record in an
// unknown format, which blocks every ticket behind it.
type Kind struct {
	Mode  driver.Mode
	Limit int
}

// Ticket is implemented by types that embed [Kind].
type Ticket interface{ kind() Kind }

func (k Kind) kind() Kind { return k }

// Holders returns how many tickets at the head of a queue hold the key.
func Holders[T Ticket](queue []T) int {
	if len(queue) == 0 {
		return 0
	}
	first, n := queue[0].kind(), 1
	for n < len(queue) && queue[n].kind() == first && (first.Mode == driver.Shared || n < first.Limit) {
		n++
	}
	return n
}

// Describe builds a key's description from its queue. details returns a
// ticket's owner, token and times; Held is the ticket's age.
func Describe[T Ticket](key string, queue []T, details func(T) driver.HolderInfo) driver.KeyInfo {
	info := driver.KeyInfo{Key: key}
	holders := Holders(queue)
	for i, t := range queue {
		info.Limit = queue[0].kind().Limit
		d := details(t)
		d.Mode = t.kind().Mode
		if i < holders {
			info.Holders = append(info.Holders, d)
		} else {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: d.Owner, Mode: d.Mode, Waiting: d.Held})
		}
	}
	return info
}
