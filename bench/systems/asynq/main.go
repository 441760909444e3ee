// Command asynq is the Asynq client and worker that the benchmarks drive.
//
//	asynq PORT QUEUE CONCURRENCY
//
// It reads JSON requests from standard input and writes JSON responses to standard output. With a concurrency of 0
// it is only a client. Otherwise it also runs taskmesh's built-in "process" and "sleep" task types.
//
// These choices affect the measurements:
//   - Asynq has no batch API, so the tasks of a batch are submitted individually, 16 at a time.
//   - The benchmark drives this process over a pipe, which counts toward latency.
//   - Workers poll every 10 ms instead of the default second, and the client polls for results every 2 ms.
//   - Asynq stores completion times in whole seconds, so latency uses the handler's timestamp.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
)

const (
	// The number of concurrent Enqueue calls for one batch.
	submitters = 16
	// How often an idle worker polls. The default of one second would distort every measurement.
	taskCheckInterval = 10 * time.Millisecond
	// Asynq does not notify clients when a task completes, so they poll.
	resultCheckInterval = 2 * time.Millisecond
	// Without a retention period, Asynq deletes a task when it completes.
	retention = time.Hour
	// Completed tasks are ordered only by the second, so a page must hold more than one second of them.
	pageSize = 20_000
)

type request struct {
	ID    int             `json:"id"`
	Do    string          `json:"do"`
	Tasks int             `json:"tasks"`
	Type  string          `json:"type"`
	Data  json.RawMessage `json:"data"`
}

type response struct {
	ID    int    `json:"id"`
	Value any    `json:"value,omitempty"`
	Error string `json:"error,omitempty"`
}

// result is the stored result of a task. AtMs is its completion time in Unix milliseconds.
type result struct {
	Output string `json:"output"`
	AtMs   int64  `json:"atMs"`
}

type completion struct {
	Data json.RawMessage `json:"data"`
	AtMs int64           `json:"atMs"`
}

type program struct {
	queue          string
	redis          *redis.Client
	client         *asynq.Client
	inspector      *asynq.Inspector
	activeHandlers atomic.Int64
}

func main() {
	concurrency, err := strconv.Atoi(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	address := "127.0.0.1:" + os.Args[1]
	connection := redis.NewClient(&redis.Options{Addr: address})
	p := &program{
		queue:     os.Args[2],
		redis:     connection,
		client:    asynq.NewClientFromRedisClient(connection),
		inspector: asynq.NewInspectorFromRedisClient(connection),
	}
	if concurrency > 0 {
		server := asynq.NewServer(asynq.RedisClientOpt{Addr: address}, asynq.Config{
			Concurrency:       concurrency,
			Queues:            map[string]int{p.queue: 1},
			TaskCheckInterval: taskCheckInterval,
			LogLevel:          asynq.ErrorLevel,
		})
		if err := server.Start(asynq.HandlerFunc(p.handle)); err != nil {
			log.Fatal(err)
		}
	}
	p.serve()
}

// serve handles requests until standard input closes, which also happens if the benchmark is killed.
func (p *program) serve() {
	decoder := json.NewDecoder(os.Stdin)
	encoder := json.NewEncoder(os.Stdout)
	var writeMu sync.Mutex
	for {
		var req request
		if decoder.Decode(&req) != nil {
			return
		}
		go func() {
			value, err := p.dispatch(req)
			resp := response{ID: req.ID, Value: value}
			if err != nil {
				resp.Error = err.Error()
			}
			writeMu.Lock()
			defer writeMu.Unlock()
			if err := encoder.Encode(resp); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

func (p *program) dispatch(req request) (any, error) {
	switch req.Do {
	case "submit":
		return nil, p.submit(req)
	case "run":
		return nil, p.run(req)
	case "unfinished":
		return p.unfinished()
	case "running":
		return p.redis.LLen(context.Background(), p.key("active")).Result()
	case "handling":
		return p.activeHandlers.Load(), nil
	case "completions":
		return p.completions(req.Tasks)
	case "pause":
		return nil, p.inspector.PauseQueue(p.queue)
	case "resume":
		return nil, p.inspector.UnpauseQueue(p.queue)
	}
	return nil, fmt.Errorf("unknown operation: %s", req.Do)
}

func (p *program) enqueue(req request) (*asynq.TaskInfo, error) {
	return p.client.Enqueue(asynq.NewTask(req.Type, req.Data), asynq.Queue(p.queue), asynq.Retention(retention))
}

func (p *program) submit(req request) error {
	if req.Tasks == 1 {
		_, err := p.enqueue(req)
		return err
	}
	var remaining atomic.Int64
	remaining.Store(int64(req.Tasks))
	failures := make(chan error, submitters)
	for range submitters {
		go func() {
			for remaining.Add(-1) >= 0 {
				if _, err := p.enqueue(req); err != nil {
					failures <- err
					return
				}
			}
			failures <- nil
		}()
	}
	var failure error
	for range submitters {
		failure = cmp.Or(failure, <-failures)
	}
	return failure
}

func (p *program) run(req request) error {
	task, err := p.enqueue(req)
	for err == nil && task.State != asynq.TaskStateCompleted {
		time.Sleep(resultCheckInterval)
		task, err = p.inspector.GetTaskInfo(p.queue, task.ID)
	}
	return err
}

// unfinished counts tasks as Asynq's Inspector does, but skips its memory usage measurement.
func (p *program) unfinished() (int64, error) {
	ctx := context.Background()
	counts := make([]*redis.IntCmd, 0, 4)
	_, err := p.redis.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
		counts = append(counts, pipe.LLen(ctx, p.key("pending")), pipe.LLen(ctx, p.key("active")),
			pipe.ZCard(ctx, p.key("scheduled")), pipe.ZCard(ctx, p.key("retry")))
		return nil
	})
	var sum int64
	for _, count := range counts {
		sum += count.Val()
	}
	return sum, err
}

func (p *program) key(state string) string {
	return "asynq:{" + p.queue + "}:" + state
}

// completions returns the most recently completed tasks, newest first. It reads one extra page so that it has
// every task from the earliest second in that range.
func (p *program) completions(tasks int) ([]completion, error) {
	count, err := p.redis.ZCard(context.Background(), p.key("completed")).Result()
	if err != nil {
		return nil, err
	}
	found := []completion{}
	for page := (int(count) + pageSize - 1) / pageSize; page > 0 && len(found) < tasks+pageSize; page-- {
		completed, err := p.inspector.ListCompletedTasks(p.queue, asynq.PageSize(pageSize), asynq.Page(page))
		if err != nil {
			return nil, err
		}
		for _, task := range completed {
			var stored result
			if err := json.Unmarshal(task.Result, &stored); err != nil {
				return nil, err
			}
			found = append(found, completion{Data: task.Payload, AtMs: stored.AtMs})
		}
	}
	slices.SortFunc(found, func(a, b completion) int { return cmp.Compare(b.AtMs, a.AtMs) })
	return found[:min(tasks, len(found))], nil
}

func (p *program) handle(_ context.Context, task *asynq.Task) error {
	p.activeHandlers.Add(1)
	defer p.activeHandlers.Add(-1)
	output, err := outputOf(task)
	if err != nil {
		return err
	}
	encoded, err := json.Marshal(result{Output: output, AtMs: time.Now().UnixMilli()})
	if err != nil {
		return err
	}
	_, err = task.ResultWriter().Write(encoded)
	return err
}

func outputOf(task *asynq.Task) (string, error) {
	switch task.Type() {
	case "process":
		var text string
		err := json.Unmarshal(task.Payload(), &text)
		return "Processed: " + text, err
	case "sleep":
		var data struct{ Ms int }
		err := json.Unmarshal(task.Payload(), &data)
		time.Sleep(time.Duration(data.Ms) * time.Millisecond)
		return fmt.Sprintf("Slept: %d ms", data.Ms), err
	}
	return "", fmt.Errorf("unknown task type: %s", task.Type())
}
