package backend

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"pytasks/cluster"
	"pytasks/cluster/rpc"
	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/node/executor"
)

const (
	// logWait is the longest time for which a call may ask another node to wait for new output.
	logWait = 10 * time.Second
	// logCallTimeout is how long such a call may take in addition to that.
	logCallTimeout = 2 * time.Second
	// logPollEvery is how often Log checks a task that is not running.
	logPollEvery = 200 * time.Millisecond
)

// Log passes the output of a task to out; see httpapi.Tasks. While the task runs, its node has the
// output. Afterwards the output is in the task's record.
func (t *Tasks) Log(ctx context.Context, id string, follow bool, out func([]byte) error) error {
	return t.readLog(ctx, t.newLogReader(id, follow, func(part []byte) error {
		if len(part) == 0 {
			return nil
		}
		return out(part)
	}))
}

// LogAfter is Log from a position on; see httpapi.LogResumer.
func (t *Tasks) LogAfter(
	ctx context.Context, id, after string, follow bool, out func(part []byte, after string) error,
) (err error) {
	var r *logReader
	lastLeader := time.Now()
	r = t.newLogReader(id, follow, func(part []byte) error {
		// A node that is cut off would never learn that the task has ended. The client can continue at another one.
		if _, known := t.Cluster.Leader(); known || len(part) > 0 {
			lastLeader = time.Now()
		} else if time.Since(lastLeader) > cutOffAfter {
			return fsm.ErrNoLeader
		}
		return out(part, r.logPosition.String())
	})
	if r.logPosition, err = parseLogPosition(after); err != nil {
		return err
	}
	return t.readLog(ctx, r)
}

func (t *Tasks) newLogReader(id string, follow bool, out func([]byte) error) *logReader {
	read := func(ctx context.Context) (*fsm.Task, error) {
		if follow {
			return t.record(ctx, id, httpapi.Default)
		}
		// There is no second look, and the caller may know from another node that the task has finished. With an
		// old record, the log would lack its end.
		if task, err := t.State.Task(id); err == nil && task.Status.Final() {
			return t.record(ctx, id, httpapi.Default)
		}
		return t.fromLeader(ctx, methodTask, id)
	}
	return &logReader{follow: follow, out: out, part: t.runningPart(methodLog), node: t.names.get, task: read}
}

func (t *Tasks) readLog(ctx context.Context, r *logReader) error {
	for {
		if done, err := r.step(ctx); done || err != nil {
			return err
		}
		if err := t.pauseReading(ctx); err != nil {
			return err
		}
	}
}

// pauseReading waits before the next look at a task that is not running.
func (t *Tasks) pauseReading(ctx context.Context) error {
	select {
	case <-time.After(logPollEvery):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.Accepting.Done():
		return fsm.ErrNoLeader
	}
}

// logReader reads the output of all attempts of a task. It passes each byte to out once, even if some
// calls fail. With follow, it passes an empty part at first, and whenever there was none for streamPulse.
type logReader struct {
	follow bool
	out    func([]byte) error
	task   func(ctx context.Context) (*fsm.Task, error)
	part   partReader
	node   func(number uint32) string // returns the name of a node

	logPosition
	title   string // a line to print before the output of the attempt; "" if it was printed
	lastOut time.Time
}

// logPosition is how far a logReader has come. It means the same at all nodes. A count of the bytes that a
// client has would not do: records keep less than a client sees while the task runs.
type logPosition struct {
	attempt  uint32 // the attempt that is being read
	at       int64  // position in its output
	complete bool   // its output has been read to the end
	midLine  bool   // the output so far, of any attempt, does not end with a line break
}

const logPositionFormat = "%d-%d-%d"

func (p logPosition) String() string {
	flags := 0
	if p.complete {
		flags |= 1
	}
	if p.midLine {
		flags |= 2
	}
	return fmt.Sprintf(logPositionFormat, p.attempt, p.at, flags)
}

// parseLogPosition reads what String returns. "" is the beginning of the log.
func parseLogPosition(text string) (p logPosition, err error) {
	if text == "" {
		return p, nil
	}
	var flags int
	_, err = fmt.Sscanf(text, logPositionFormat, &p.attempt, &p.at, &flags)
	p.complete, p.midLine = flags&1 != 0, flags&2 != 0
	if err != nil || p.at < 0 || p.String() != text {
		return p, httpapi.ErrLogPosition
	}
	return p, nil
}

// untilPulse returns how long a reader may wait for news before it must show that it is alive.
func untilPulse(follow bool, lastOut time.Time) time.Duration {
	if !follow {
		return 0
	}
	return max(0, streamPulse-time.Since(lastOut))
}

// partReader reads the output or the items of a running attempt from a position on.
type partReader func(ctx context.Context, t *fsm.Task, at int64, wait time.Duration) (logPart, error)

// logPart is a part of the output, or of the items, of an attempt.
type logPart struct {
	output []byte
	next   int64 // position after this part
	ended  bool  // there will be no more output
}

// step reads the output that is available now. done is true if there will be no more.
func (r *logReader) step(ctx context.Context) (done bool, err error) {
	task, err := r.task(ctx)
	if err != nil {
		return false, err
	}
	if err := r.write(nil); err != nil {
		return false, err
	}
	for _, past := range task.PastAttempts {
		if past.Attempt < task.Attempt {
			err = errors.Join(err, r.readPast(ctx, task, past))
		}
	}
	switch {
	case err != nil:
	case task.Attempt < r.attempt: // the position is from a node that knows more than this one
	case task.Status == fsm.Status_STARTED:
		if r.begin(task, task.Attempt, task.NodeBoot.GetNode()); !r.complete {
			err = r.readRunning(ctx, task)
		}
	case task.Attempt > 0 && task.StartedMs >= task.AssignedMs: // the record has the output of this attempt
		err = r.readRecord(task, task.Attempt, task.NodeBoot.GetNode(), task.Log)
	}
	return task.Status.Final() || !r.follow, err
}

// begin prepares reading an attempt, unless it is the current one already.
func (r *logReader) begin(task *fsm.Task, attempt, node uint32) {
	if attempt == r.attempt {
		return
	}
	r.attempt, r.at, r.complete, r.title = attempt, 0, false, ""
	if number := task.AttemptsDuring(attempt); number > 1 {
		r.title = fmt.Sprintf("--- attempt %d on %s ---\n", number, r.node(node))
	}
}

// endLeftOut replaces the end of an attempt's output if a reader cannot continue in it.
const endLeftOut = "\n... the end of this attempt may be missing here; read the log again to see it ...\n"

// readPast reads the output of an earlier attempt. The record has only the end of a long one, in which
// r.at cannot be found. But the attempt's node keeps all of it for a while.
func (r *logReader) readPast(ctx context.Context, task *fsm.Task, past *fsm.PastAttempt) error {
	if past.Attempt != r.attempt || r.at == 0 || r.complete || len(past.Log) < fsm.MaxPastLog {
		return r.readRecord(task, past.Attempt, past.Node, past.Log)
	}
	attempt := &fsm.Task{Key: task.Key, Attempt: past.Attempt, NodeBoot: &fsm.NodeBoot{Node: past.Node}}
	rest, err := r.part(ctx, attempt, r.at, 0)
	if err != nil {
		rest.output = []byte(endLeftOut)
	}
	r.complete = true
	return r.write(rest.output)
}

// readRecord reads the output of an attempt that has ended from the task's record.
func (r *logReader) readRecord(task *fsm.Task, attempt, node uint32, log []byte) error {
	if attempt < r.attempt {
		return nil
	}
	if r.begin(task, attempt, node); r.complete {
		return nil
	}
	r.complete = true
	if r.at > 0 {
		log, _, _ = executor.StoredLog(log).Read(context.Background(), r.at)
	}
	return r.write(log)
}

// readRunning reads the output of a running attempt from its node, until the output ends or the
// node does not answer.
func (r *logReader) readRunning(ctx context.Context, task *fsm.Task) error {
	for {
		part, err := r.part(ctx, task, r.at, untilPulse(r.follow, r.lastOut))
		if err != nil {
			return ctx.Err() // step tries again, or reads the record if the attempt has ended
		}
		r.at, r.complete = part.next, part.ended
		if err := r.write(part.output); err != nil {
			return err
		}
		if part.ended || !r.follow {
			return nil
		}
	}
}

// write passes output to out. r.logPosition must already be the position after it.
func (r *logReader) write(output []byte) error {
	if len(output) == 0 {
		if !r.follow || time.Since(r.lastOut) < streamPulse {
			return nil
		}
		r.lastOut = time.Now()
		return r.out(nil)
	}
	if r.title != "" {
		title := r.title
		if r.title = ""; r.midLine {
			title = "\n" + title
		}
		output = append([]byte(title), output...)
	}
	r.midLine, r.lastOut = output[len(output)-1] != '\n', time.Now()
	return r.out(output)
}

// logRequest asks a node for the output, or the items, of an attempt that it runs.
type logRequest struct {
	key     fsm.Key
	attempt uint32
	at      int64         // position in the output
	wait    time.Duration // how long to wait for new output
}

const logRequestSize = 16 + 4 + 8 + 8

func (r *logRequest) encode() []byte {
	b := append(make([]byte, 0, logRequestSize), r.key[:]...)
	b = binary.BigEndian.AppendUint32(b, r.attempt)
	b = binary.BigEndian.AppendUint64(b, uint64(r.at))
	return binary.BigEndian.AppendUint64(b, uint64(r.wait))
}

// attemptHandler decodes a logRequest, and passes it to answer.
func attemptHandler(answer func(context.Context, *logRequest) ([]byte, error)) cluster.Handler {
	return func(ctx context.Context, _ string, b []byte) ([]byte, error) {
		if len(b) != logRequestSize {
			return nil, fmt.Errorf("log request has %d bytes, want %d", len(b), logRequestSize)
		}
		r := &logRequest{
			key: fsm.Key(b[:16]), attempt: binary.BigEndian.Uint32(b[16:]),
			at: int64(binary.BigEndian.Uint64(b[20:])), wait: time.Duration(binary.BigEndian.Uint64(b[28:])),
		}
		if r.at < 0 || r.wait < 0 || r.wait > logWait {
			return nil, fmt.Errorf("log request has an invalid position %d or wait %v", r.at, r.wait)
		}
		return answer(ctx, r)
	}
}

// runningPart returns a function that reads from the node that runs a task. method is methodLog,
// methodItems or methodStack.
func (t *Tasks) runningPart(method string) partReader {
	return func(ctx context.Context, task *fsm.Task, at int64, wait time.Duration) (logPart, error) {
		node := t.State.Node(task.NodeBoot.GetNode())
		if node == nil {
			return logPart{}, fsm.ErrNotFound
		}
		ctx, cancel := context.WithTimeout(ctx, wait+logCallTimeout)
		defer cancel()
		r := &logRequest{key: fsm.Key(task.Key), attempt: task.Attempt, at: at, wait: wait}
		b, err := t.Cluster.Call(ctx, node.Id, method, r.encode())
		if err != nil {
			return logPart{}, err
		}
		if len(b) < 9 {
			return logPart{}, fmt.Errorf("the answer to %q has %d bytes, want at least 9", method, len(b))
		}
		return logPart{output: b[9:], next: int64(binary.BigEndian.Uint64(b)), ended: b[8] == 1}, nil
	}
}

// readPart answers a logRequest. read returns the output or the items of the attempt. The answer is
// the position after the part in 8 bytes, a byte that is 1 if there will be no more, and the part.
func readPart(
	ctx context.Context, r *logRequest, read func(ctx context.Context, at int64) ([]byte, int64, bool),
) []byte {
	ctx, cancel := context.WithTimeout(ctx, r.wait)
	defer cancel()
	part, next, ended := read(ctx, r.at)
	b := binary.BigEndian.AppendUint64(make([]byte, 0, 9+len(part)), uint64(next))
	if ended {
		b = append(b, 1)
	} else {
		b = append(b, 0)
	}
	return append(b, part...)
}

// partHandler answers a logRequest from the log, the items or the transcript that find returns, or nil.
func partHandler[S interface {
	comparable
	Read(ctx context.Context, at int64) ([]byte, int64, bool)
}](t *Tasks, find func(Executor, fsm.Key, uint32) S) cluster.Handler {
	return attemptHandler(func(ctx context.Context, r *logRequest) ([]byte, error) {
		if source := find(t.Executor, r.key, r.attempt); source != *new(S) {
			return readPart(ctx, r, source.Read), nil
		}
		return nil, fsm.ErrNotFound
	})
}

func (t *Tasks) localStack(ctx context.Context, r *logRequest) ([]byte, error) {
	stack, err := t.Executor.Stack(ctx, r.key, r.attempt)
	if err != nil {
		return nil, err
	}
	return readPart(ctx, r, func(context.Context, int64) ([]byte, int64, bool) { return []byte(stack), 0, true }), nil
}

func (t *Tasks) localProgress(_ context.Context, r *logRequest) ([]byte, error) {
	if p := t.Executor.ProgressOf(r.key, r.attempt); p != nil {
		return p.MarshalVT()
	}
	return nil, fsm.ErrNotFound
}

// Stack returns the current stack trace of a running task; see httpapi.Tasks.
func (t *Tasks) Stack(ctx context.Context, id string) (stack []byte, task *fsm.Task, err error) {
	for {
		task, err = t.record(ctx, id, httpapi.Default)
		if err != nil || task.Status != fsm.Status_STARTED || task.Parts != nil {
			return nil, task, err
		}
		part, err := t.runningPart(methodStack)(ctx, task, 0, 0)
		switch {
		case errors.Is(err, cluster.ErrNoMethod):
			return nil, task, fsm.ErrUpgradeNeeded
		case err == nil || errors.Is(err, fsm.ErrNoStack):
			return part.output, task, err
		}
		// The attempt may have just ended, or its node may be lost. Then the task soon has another
		// status.
		if t.pauseReading(ctx) != nil {
			return nil, task, rpc.NewError("busy", fmt.Sprintf(
				"Node %s, which runs the task, does not answer. Try again later.", t.NodeName(task.NodeBoot.GetNode()),
			))
		}
	}
}

// withProgress adds the latest progress to the record of a running task. It asks the node that runs the
// task, because the data of thousands of calls would not fit in its heartbeats. If that node does not
// answer, the task keeps what the leader knows.
func (t *Tasks) withProgress(ctx context.Context, task *fsm.Task) *fsm.Task {
	node := t.State.Node(task.NodeBoot.GetNode())
	if task.Status != fsm.Status_STARTED || task.Parts != nil || node == nil || t.Cluster.FailedFor(node.Id) > 0 {
		return task
	}
	ctx, cancel := context.WithTimeout(ctx, FreshTimeout)
	defer cancel()
	request := logRequest{key: fsm.Key(task.Key), attempt: task.Attempt}
	answer, err := t.Cluster.Call(ctx, node.Id, methodProgress, request.encode())
	p := new(fsm.Progress)
	if err != nil || p.UnmarshalVT(answer) != nil {
		return task
	}
	return task.WithProgress(p)
}
