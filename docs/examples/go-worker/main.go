// A worker in Go, by docs/reference/worker-protocol.md alone: it upper-cases texts. In this folder:
//
//	npx buf generate && go run .
//	npx taskmesh submit upper '"hello"' --wait
//
// One goroutine owns all that the worker knows; handlers run in goroutines of their own.
package main

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"taskmesh/go-worker/mesh"
)

var handlers = map[string]func(context.Context, string) (any, error){
	"upper": func(_ context.Context, data string) (any, error) {
		var text string
		err := json.Unmarshal([]byte(data), &text)
		return map[string]string{"upper": strings.ToUpper(text)}, err
	},
}

// attempt is what the mesh has assigned and not ended, with its report once there is one.
type attempt struct {
	task    *mesh.TaskToRun
	started time.Time
	stop    context.CancelFunc
	report  *mesh.TaskReport
}

type ending struct {
	*attempt
	result any
	err    error
}

type worker struct {
	hello      *mesh.ExternalWorkerHello
	nodes      []string
	lease      time.Duration
	slowest    time.Duration // answer of late
	leaseUntil time.Time
	doubted    uint64 // what was assigned up to here may have been given to others (rule 2)
	isWelcome  bool   // before the welcome nothing but the hello may be sent
	sequence   uint64
	sentAt     map[uint64]time.Time
	held       map[string]*attempt
	ended      chan ending
	send       func(*mesh.WorkRequest)
}

func main() {
	nodes := os.Getenv("TASKMESH_NODES")
	if nodes == "" {
		nodes = "localhost:50051"
	}
	session := make([]byte, 8)
	rand.Read(session)
	hello := &mesh.ExternalWorkerHello{Name: "go", Session: hex.EncodeToString(session), Slots: 8}
	for name := range handlers {
		hello.Types = append(hello.Types, name)
	}
	w := &worker{
		hello:  hello,
		nodes:  strings.Split(nodes, ","),
		lease:  2 * time.Second, // until a node says how long it is
		sentAt: map[uint64]time.Time{},
		held:   map[string]*attempt{},
		ended:  make(chan ending, hello.Slots),
	}
	for {
		node := w.nodes[0]
		log.Printf("%s is left for another node: %v", node, w.stayAt(node))
		w.nodes = append(w.nodes[1:], node)
		time.Sleep(50 * time.Millisecond)
	}
}

// stayAt serves one stream, until it breaks or brings no lease (rule 4).
func (w *worker) stayAt(node string) error {
	connection, err := grpc.NewClient(node, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer connection.Close()
	stream, err := mesh.NewExternalWorkerServiceClient(connection).Work(context.Background())
	if err != nil {
		return err
	}
	w.send = func(message *mesh.WorkRequest) { _ = stream.Send(message) } // Recv tells what is wrong
	w.isWelcome = false
	w.hello.Attachment++
	w.hello.Held = nil
	for id, one := range w.held {
		w.hello.Held = append(w.hello.Held, &mesh.HeldAttempt{TaskId: id, Fence: one.task.Fence})
	}
	w.send(&mesh.WorkRequest{Kind: &mesh.WorkRequest_Hello{Hello: w.hello}})

	messages, broken := make(chan *mesh.WorkResponse), make(chan error, 1)
	go func() {
		for {
			message, err := stream.Recv()
			if err != nil {
				broken <- err
				return
			}
			select {
			case messages <- message:
			case <-stream.Context().Done():
				return
			}
		}
	}()
	beat, beatAt, silence := time.NewTicker(w.lease/4), time.Now(), time.Duration(0)
	defer beat.Stop()
	for {
		select {
		case message := <-messages:
			w.receive(message)
			if message.GetWelcome() != nil {
				beat.Reset(w.lease / 4)
			}
			if message.GetWelcome() != nil || message.GetLease() != nil {
				silence = 0
			}
		case end := <-w.ended:
			w.finished(end)
		case <-beat.C:
			silence += w.lease / 4
			if time.Since(beatAt) > w.lease/2 {
				silence = 0 // this process stood still: it has asked for no lease, and has yet to read what came
			}
			beatAt = time.Now()
			if silence >= w.patience() {
				w.slowest = silence / 2 // twice the patience for the next: where all are slow, none is quicker
				return errors.New("it brings no lease")
			}
			if w.isWelcome {
				w.keepalive()
			}
		case err := <-broken:
			return err
		}
	}
}

// patience is how long a node may bring no lease. Until another one brings the first, as much time passes as
// several answers take: on a busy machine a worker that left sooner would lose the lease that it was to save.
func (w *worker) patience() time.Duration {
	return min(max(w.lease/2, 4*w.slowest), 5*time.Second)
}

func (w *worker) receive(message *mesh.WorkResponse) {
	w.checkLease()
	switch kind := message.Kind.(type) {
	case *mesh.WorkResponse_Welcome:
		if kind.Welcome.MeshId != w.hello.MeshId {
			w.hello.MeshId, w.hello.SeenIndex = kind.Welcome.MeshId, 0
		}
		w.isWelcome = true
		w.nodes = kind.Welcome.Nodes
		w.lease = time.Duration(kind.Welcome.LeaseMs) * time.Millisecond
		w.keepalive()
		w.report()
	case *mesh.WorkResponse_Lease:
		w.leased(kind.Lease)
	case *mesh.WorkResponse_Assignments:
		for _, task := range kind.Assignments.Tasks {
			w.hello.SeenIndex = max(w.hello.SeenIndex, task.Fence)
			w.start(task)
		}
	case *mesh.WorkResponse_Endings:
		w.hello.SeenIndex = max(w.hello.SeenIndex, kind.Endings.Index)
		for _, end := range kind.Endings.Attempts {
			if one := w.held[end.TaskId]; one != nil && one.task.Fence == end.Fence {
				one.stop()
				delete(w.held, end.TaskId) // a report on it is durable (rule 3)
			}
		}
	}
}

func (w *worker) keepalive() {
	w.checkLease()
	w.sequence++
	w.sentAt[w.sequence] = time.Now()
	w.send(&mesh.WorkRequest{Kind: &mesh.WorkRequest_Keepalive{
		Keepalive: &mesh.WorkerKeepalive{Sequence: w.sequence},
	}})
}

// leased counts from when the keepalive was sent: the leader counts from when it answered, which is later.
func (w *worker) leased(grant *mesh.LeaseGrant) {
	if !w.holdsLease() {
		w.doubted = max(w.doubted, grant.Index)
		log.Print("takes tasks")
	}
	if sentAt, isKnown := w.sentAt[grant.Sequence]; isKnown {
		w.leaseUntil = sentAt.Add(time.Duration(grant.LeaseMs) * time.Millisecond)
		w.slowest = max(time.Since(sentAt), w.slowest*9/10)
	}
	for sequence := range w.sentAt {
		if sequence <= grant.Sequence {
			delete(w.sentAt, sequence)
		}
	}
	w.report()
}

func (w *worker) holdsLease() bool { return time.Now().Before(w.leaseUntil) }

// checkLease gives everything back once the lease has run out (rule 1).
func (w *worker) checkLease() {
	if w.holdsLease() {
		return
	}
	for _, one := range w.held {
		w.giveBack(one)
	}
}

func (w *worker) giveBack(one *attempt) {
	one.stop()
	reason := &mesh.TaskReport_HandedBack{HandedBack: "the lease had run out"}
	w.endWith(one, &mesh.TaskReport{Outcome: reason})
}

func (w *worker) start(task *mesh.TaskToRun) {
	ctx, stop := context.WithCancel(context.Background())
	one := &attempt{task: task, started: time.Now(), stop: stop}
	w.held[task.TaskId] = one
	if !w.holdsLease() || task.Fence <= w.doubted {
		w.giveBack(one)
		w.report()
		return
	}
	go func() {
		result, err := handlers[task.Type](ctx, task.Data)
		w.ended <- ending{one, result, err}
	}()
}

func (w *worker) finished(end ending) {
	w.checkLease()
	report := &mesh.TaskReport{}
	text, err := json.Marshal(end.result)
	if err = errors.Join(end.err, err); err == nil {
		report.Outcome = &mesh.TaskReport_Result{Result: string(text)}
	} else {
		failure := &mesh.TaskFailure{Error: &mesh.TaskError{Name: "Error", Message: err.Error()}, Retryable: true}
		report.Outcome = &mesh.TaskReport_Failure{Failure: failure}
	}
	w.endWith(end.attempt, report)
	w.report()
}

func (w *worker) endWith(one *attempt, report *mesh.TaskReport) {
	if one.report != nil {
		return
	}
	report.TaskId, report.Fence = one.task.TaskId, one.task.Fence
	report.StartedAtMs, report.FinishedAtMs = one.started.UnixMilli(), time.Now().UnixMilli()
	one.report = report
}

// report says what the log does not show yet, as often as it takes: the mesh takes each once.
func (w *worker) report() {
	reports := []*mesh.TaskReport{}
	for _, one := range w.held {
		if one.report != nil {
			reports = append(reports, one.report)
		}
	}
	if len(reports) > 0 && w.isWelcome && w.holdsLease() {
		w.send(&mesh.WorkRequest{Kind: &mesh.WorkRequest_Reports{Reports: &mesh.TaskReports{Reports: reports}}})
	}
}
