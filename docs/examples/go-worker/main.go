// A Go worker that converts text to upper case, following docs/reference/worker-protocol.md. In this directory:
//
//	npx buf generate && go run .
//	npx taskmesh submit upper '"hello"' --wait
//
// One goroutine owns the work stream and the attempts. lease.go stops the handlers when the worker may
// no longer own their tasks, and presence.go lets the mesh detect a crash.
package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"taskmesh/go-worker/mesh"
)

// A handler that stops early because its context is done must return an error.
var handlers = map[string]func(context.Context, string) (any, error){
	"upper": func(_ context.Context, data string) (any, error) {
		var text string
		err := json.Unmarshal([]byte(data), &text)
		return map[string]string{"upper": strings.ToUpper(text)}, err
	},
	"wait": func(ctx context.Context, data string) (any, error) {
		var ms int64
		if err := json.Unmarshal([]byte(data), &ms); err != nil {
			return nil, err
		}
		log.Printf("waiting %d ms", ms)
		select {
		case <-time.After(time.Duration(ms) * time.Millisecond):
			return ms, nil
		case <-ctx.Done():
			log.Printf("aborted: %v", context.Cause(ctx))
			return nil, ctx.Err()
		}
	},
}

// attempt is an assignment that has not ended in the log, with its report once there is one.
type attempt struct {
	task    *mesh.TaskToRun
	started time.Time
	stop    context.CancelFunc
	report  *mesh.TaskReport
}

// outcome is what an attempt's handler returned.
type outcome struct {
	*attempt
	result  any
	err     error
	aborted error // why its context was cancelled, if it was
}

type worker struct {
	hello        *mesh.ExternalWorkerHello
	nodes        []string
	shortLease   time.Duration // paces keepalives and node switches
	slowestRTT   time.Duration // slowest recent round trip
	lease        lease
	presence     *presence // nil until a welcome offers crash detection
	staleThrough uint64    // assignments up to this index may have been reassigned (rule 2)
	isWelcomed   bool      // only hello may be sent before the welcome
	sequence     uint64
	sentAt       map[uint64]time.Time
	held         map[string]*attempt
	outcomes     chan outcome
	send         func(*mesh.WorkRequest)
}

func main() {
	nodes := os.Getenv("TASKMESH_NODES")
	if nodes == "" {
		nodes = "localhost:50051"
	}
	session := make([]byte, 8)
	rand.Read(session)
	hello := &mesh.ExternalWorkerHello{Name: "go", Session: hex.EncodeToString(session), Slots: 8}
	hello.LongLeaseMs = proto.Uint32(0) // the mesh's default
	for name := range handlers {
		hello.Types = append(hello.Types, name)
	}
	w := &worker{
		hello:      hello,
		nodes:      strings.Split(nodes, ","),
		shortLease: 2 * time.Second, // until a welcome provides the actual value
		sentAt:     map[uint64]time.Time{},
		held:       map[string]*attempt{},
		outcomes:   make(chan outcome, hello.Slots),
	}
	for {
		node := w.nodes[0]
		log.Printf("switching from %s to another node: %v", node, w.serve(node))
		w.nodes = append(w.nodes[1:], node)
		time.Sleep(50 * time.Millisecond)
	}
}

// serve handles one work stream until it breaks or stops granting leases (rule 4).
func (w *worker) serve(node string) error {
	connection, err := grpc.NewClient(node, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer connection.Close()
	// A frozen node accepts the connection and never completes the handshake.
	timeout := time.AfterFunc(max(w.switchTimeout(), 2*time.Second), func() { connection.Close() })
	stream, err := mesh.NewExternalWorkerServiceClient(connection).Work(context.Background())
	timeout.Stop()
	if err != nil {
		return err
	}
	w.send = func(message *mesh.WorkRequest) { _ = stream.Send(message) } // Recv returns the error
	w.isWelcomed = false
	w.hello.Attachment++
	w.hello.Held = nil
	for id, a := range w.held {
		w.hello.Held = append(w.hello.Held, &mesh.HeldAttempt{TaskId: id, Fence: a.task.Fence})
	}
	w.send(&mesh.WorkRequest{Kind: &mesh.WorkRequest_Hello{Hello: w.hello}})

	messages, recvErr := make(chan *mesh.WorkResponse), make(chan error, 1)
	go func() {
		for {
			message, err := stream.Recv()
			if err != nil {
				recvErr <- err
				return
			}
			select {
			case messages <- message:
			case <-stream.Context().Done():
				return
			}
		}
	}()
	ticker, lastTick, silence := time.NewTicker(w.keepaliveInterval()), time.Now(), time.Duration(0)
	defer ticker.Stop()
	for {
		select {
		case message := <-messages:
			w.receive(message)
			if message.GetWelcome() != nil {
				ticker.Reset(w.keepaliveInterval())
			}
			if message.GetWelcome() != nil || message.GetLease() != nil {
				silence = 0
			}
		case out := <-w.outcomes:
			w.finish(out)
		case <-ticker.C:
			silence += w.keepaliveInterval()
			if time.Since(lastTick) > 2*w.keepaliveInterval() {
				silence = 0 // this process stalled, so the silence is not the node's fault
			}
			lastTick = time.Now()
			if silence >= w.switchTimeout() {
				w.slowestRTT = silence / 2 // double the timeout, in case every node is slow
				return errors.New("the node granted no lease in time")
			}
			if w.isWelcomed {
				w.keepalive()
			}
		case err := <-recvErr:
			return err
		}
	}
}

func (w *worker) keepaliveInterval() time.Duration {
	return min(w.shortLease/4, 250*time.Millisecond)
}

// switchTimeout is how long to wait for a lease before switching nodes. A switch takes several round trips, so
// switching too early on a busy machine would lose the lease.
func (w *worker) switchTimeout() time.Duration {
	return min(max(w.shortLease/2, 4*w.slowestRTT), 5*time.Second)
}

func (w *worker) receive(message *mesh.WorkResponse) {
	switch kind := message.Kind.(type) {
	case *mesh.WorkResponse_Welcome:
		w.handleWelcome(kind.Welcome)
	case *mesh.WorkResponse_Lease:
		w.handleLease(kind.Lease)
	case *mesh.WorkResponse_Assignments:
		for _, task := range kind.Assignments.Tasks {
			w.hello.SeenIndex = max(w.hello.SeenIndex, task.Fence)
			w.start(task)
		}
	case *mesh.WorkResponse_Endings:
		w.hello.SeenIndex = max(w.hello.SeenIndex, kind.Endings.Index)
		for _, ended := range kind.Endings.Attempts {
			if a := w.held[ended.TaskId]; a != nil && a.task.Fence == ended.Fence {
				a.stop()
				delete(w.held, ended.TaskId) // its report is durable (rule 3)
			}
		}
	}
}

func (w *worker) handleWelcome(welcome *mesh.WorkerWelcome) {
	if welcome.MeshId != w.hello.MeshId {
		w.hello.MeshId, w.hello.SeenIndex, w.staleThrough = welcome.MeshId, 0, 0
	}
	if w.hello.GetLongLeaseMs() == 0 {
		w.hello.LongLeaseMs = proto.Uint32(welcome.GetLongLeaseMs())
	}
	w.isWelcomed = true
	// The node lists itself first, possibly under a name that this worker cannot reach.
	w.nodes = slices.Concat(w.nodes[:1], welcome.Nodes[1:])
	w.shortLease = time.Duration(welcome.LeaseMs) * time.Millisecond
	if w.presence != nil {
		w.presence.setNodes(w.nodes)
	} else if welcome.GetFastTakeover() {
		w.presence = startPresence(welcome.WorkerId, w.nodes, w.lease.revoke)
	}
	w.keepalive()
	w.report()
}

func (w *worker) keepalive() {
	w.sequence++
	w.sentAt[w.sequence] = time.Now()
	w.send(&mesh.WorkRequest{Kind: &mesh.WorkRequest_Keepalive{
		Keepalive: &mesh.WorkerKeepalive{Sequence: w.sequence},
	}})
}

// handleLease measures the lease from when the keepalive was sent. The leader measures from its response, which is
// later, so the lease expires here first.
func (w *worker) handleLease(grant *mesh.LeaseGrant) {
	if sentAt, isKnown := w.sentAt[grant.Sequence]; isKnown {
		if isNew := w.lease.renew(sentAt, time.Duration(grant.LeaseMs)*time.Millisecond); isNew {
			w.staleThrough = max(w.staleThrough, grant.Index)
			log.Print("takes tasks")
		}
		w.slowestRTT = max(time.Since(sentAt), w.slowestRTT*9/10)
	}
	for sequence := range w.sentAt {
		if sequence <= grant.Sequence {
			delete(w.sentAt, sequence)
		}
	}
	w.report()
}

func (w *worker) start(task *mesh.TaskToRun) {
	ctx, stop := context.WithCancel(w.lease.context())
	a := &attempt{task: task, started: time.Now(), stop: stop}
	w.held[task.TaskId] = a
	if ctx.Err() != nil || task.Fence <= w.staleThrough {
		w.finish(outcome{a, nil, errExpired, errExpired})
		return
	}
	go func() {
		result, err := handlers[task.Type](ctx, task.Data)
		w.outcomes <- outcome{a, result, err, context.Cause(ctx)}
	}()
}

// finish needs no lease: the mesh accepts a result unless it has released the attempt (rule 1).
func (w *worker) finish(out outcome) {
	out.stop()
	report := &mesh.TaskReport{TaskId: out.task.TaskId, Fence: out.task.Fence}
	report.StartedAtMs, report.FinishedAtMs = out.started.UnixMilli(), time.Now().UnixMilli()
	text, err := json.Marshal(out.result)
	if err = errors.Join(out.err, err); err == nil {
		report.Outcome = &mesh.TaskReport_Result{Result: string(text)}
	} else if out.aborted != nil {
		report.Outcome = &mesh.TaskReport_HandedBack{HandedBack: out.aborted.Error()}
	} else {
		failure := &mesh.TaskFailure{Error: &mesh.TaskError{Name: "Error", Message: err.Error()}, Retryable: true}
		report.Outcome = &mesh.TaskReport_Failure{Failure: failure}
	}
	out.report = report
	w.report()
}

// report sends the outcomes that are not in the log yet. The mesh ignores duplicates.
func (w *worker) report() {
	reports := []*mesh.TaskReport{}
	for _, a := range w.held {
		if a.report != nil {
			reports = append(reports, a.report)
		}
	}
	if len(reports) > 0 && w.isWelcomed {
		w.send(&mesh.WorkRequest{Kind: &mesh.WorkRequest_Reports{Reports: &mesh.TaskReports{Reports: reports}}})
	}
}
