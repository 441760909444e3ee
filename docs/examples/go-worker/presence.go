package main

import (
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"taskmesh/go-worker/mesh"
)

// These values are part of the protocol: see "Crash detection" in docs/reference/worker-protocol.md.
const (
	witnesses     = 3
	pingInterval  = time.Second
	pingTimeout   = 10 * time.Second
	coverTime     = 8 * time.Second
	exposureTime  = 6 * time.Second
	reconnectTime = 600 * time.Millisecond
	checkInterval = 50 * time.Millisecond
)

// presence holds streams to several nodes. If the process dies, the kernel closes them, and the mesh
// releases its tasks early. If something else closes them, the worker must reconnect or abort first.
type presence struct {
	workerID    string
	established chan struct{}

	mu           sync.Mutex
	nodes        []string
	inUse        [witnesses]string
	coveredUntil [witnesses]time.Time
	exposedSince time.Time
	exposedUntil time.Time
}

// startPresence calls abort repeatedly while the leader may declare the worker dead. It waits briefly for
// the first witness, because the first task may be the one that crashes the process.
func startPresence(workerID string, nodes []string, abort func()) *presence {
	p := &presence{workerID: workerID, nodes: slices.Clone(nodes), established: make(chan struct{}, 1)}
	for slot := range witnesses {
		go p.keepOpen(slot)
	}
	go func() {
		for range time.Tick(checkInterval) {
			if p.atRiskFor() >= reconnectTime {
				abort()
			}
		}
	}()
	select {
	case <-p.established:
	case <-time.After(200 * time.Millisecond):
	}
	return p
}

func (p *presence) setNodes(nodes []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Sorted, so that a slot tries every node even if each welcome has another order.
	p.nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
}

func (p *presence) keepOpen(slot int) {
	node, backoff := p.nextNode(slot), time.Duration(0)
	for {
		if node != "" && p.hold(slot, node) {
			backoff = 0
			continue
		}
		backoff = min(2*backoff+25*time.Millisecond, time.Second)
		if risk := p.atRiskFor(); risk > 0 && risk < reconnectTime {
			backoff = min(backoff, checkInterval) // reconnecting now saves the tasks
		}
		time.Sleep(backoff)
		node = p.nextNode(slot)
	}
}

// nextNode moves the slot to the next node that no other slot uses. It returns "" if there is none.
func (p *presence) nextNode(slot int) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := slices.Index(p.nodes, p.inUse[slot]) + 1
	p.inUse[slot] = ""
	for _, node := range slices.Concat(p.nodes[next:], p.nodes[:next]) {
		if !slices.Contains(p.inUse[:], node) {
			p.inUse[slot] = node
			break
		}
	}
	return p.inUse[slot]
}

// hold serves one stream until it ends, and reports whether it was established.
func (p *presence) hold(slot int, node string) (isEstablished bool) {
	connection, err := grpc.NewClient(node, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return false
	}
	defer connection.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	timeout := time.AfterFunc(pingTimeout, cancel)
	defer timeout.Stop()
	stream, err := mesh.NewPresenceServiceClient(connection).Hold(ctx)
	if err != nil {
		return false
	}
	for delay := time.Duration(0); ; {
		// A timer sends the ping, so that Recv notices a broken stream during the delay.
		sentAt := time.Now().Add(delay)
		timeout.Reset(delay + pingTimeout)
		sent := make(chan error, 1)
		ping := time.AfterFunc(delay, func() {
			sent <- stream.Send(&mesh.HoldRequest{WorkerId: p.workerID, Slot: uint32(slot)})
		})
		response, err := stream.Recv()
		if err != nil {
			ping.Stop()
			p.recordClose(slot, isEstablished && err != io.EOF && ctx.Err() == nil)
			return isEstablished
		}
		<-sent // if it failed, the next Recv returns the reason
		if response.Vouches {
			p.extendCover(slot, sentAt)
		}
		if isEstablished {
			delay = pingInterval
			select {
			case p.established <- struct{}{}:
			default:
			}
		}
		isEstablished = true
	}
}

func (p *presence) extendCover(slot int, sentAt time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.coveredUntil[slot] = sentAt.Add(coverTime)
}

func (p *presence) recordClose(slot int, isAbrupt bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if p.coveredUntil[slot].After(now) {
		p.coveredUntil[slot] = now
	}
	if !isAbrupt {
		return
	}
	if now.After(p.exposedUntil) {
		p.exposedSince = now
	}
	p.exposedUntil = now.Add(exposureTime)
}

// atRiskFor returns how long the worker has been both exposed and uncovered, or 0 if it is not.
func (p *presence) atRiskFor() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Now().After(p.exposedUntil) {
		return 0
	}
	uncoveredFor := time.Since(slices.MaxFunc(p.coveredUntil[:], time.Time.Compare))
	return max(0, min(uncoveredFor, time.Since(p.exposedSince)))
}
