package network

import (
	"bytes"
	"fmt"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	tunDevice = "/dev/net/tun"
	tunName   = "delay0"
	mtu       = 9000
	// maxQueued bounds the packets in memory. Further ones are dropped.
	maxQueued = 1 << 14
)

// delayQueue reads packets from a TUN device and writes them back later, in order.
type delayQueue struct {
	tun     *os.File
	pending chan packet

	mu    sync.Mutex
	delay time.Duration
	// exempt has the connections opened during a stall. It is nil at other times.
	exempt map[portPair]bool
	held   [][]byte
}

type packet struct {
	data []byte
	due  time.Time
}

// portPair is the source and destination port of a TCP header.
type portPair [4]byte

func startDelayQueue() (*delayQueue, error) {
	request, err := unix.NewIfreq(tunName)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	fd, err := unix.Open(tunDevice, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("opening %s: %w", tunDevice, err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("creating a TUN device: %w", err)
	}
	q := &delayQueue{tun: os.NewFile(uintptr(fd), tunDevice), pending: make(chan packet, maxQueued)}
	go q.receive()
	go q.deliver()
	return q, nil
}

func (q *delayQueue) receive() {
	buffer := make([]byte, mtu)
	for {
		n, err := q.tun.Read(buffer)
		if err != nil {
			return
		}
		if buffer[0]>>4 == 4 { // the kernel also sends IPv6 router solicitations
			q.enqueue(bytes.Clone(buffer[:n]))
		}
	}
}

func (q *delayQueue) deliver() {
	for p := range q.pending {
		time.Sleep(time.Until(p.due))
		_, _ = q.tun.Write(p.data) // a failure is packet loss
	}
}

func (q *delayQueue) enqueue(data []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	ports, syn := parseTCP(data)
	if q.exempt != nil && syn {
		q.exempt[ports] = true
	}
	if q.exempt == nil || q.exempt[ports] {
		q.pending <- packet{data, time.Now().Add(q.delay)}
	} else if len(q.held) < maxQueued {
		q.held = append(q.held, data)
	}
}

// parseTCP reads an IPv4 packet. It returns zero values for other protocols.
func parseTCP(data []byte) (ports portPair, syn bool) {
	const protocolOffset, flagsOffset, synFlag = 9, 13, 2
	segment := data[int(data[0]&0xf)*4:]
	if data[protocolOffset] != unix.IPPROTO_TCP || len(segment) <= flagsOffset {
		return portPair{}, false
	}
	return portPair(segment), segment[flagsOffset]&synFlag != 0
}

func (q *delayQueue) setDelay(delay time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.delay = delay
}

func (q *delayQueue) stall() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.exempt = make(map[portPair]bool)
}

// release delivers the held packets and stops delaying.
func (q *delayQueue) release() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, data := range q.held {
		q.pending <- packet{data: data}
	}
	q.delay, q.exempt, q.held = 0, nil, nil
}
