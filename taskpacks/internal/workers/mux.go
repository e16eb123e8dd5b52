package workers

import (
	"encoding/binary"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"pytasks/taskpacks/internal/procfs"
)

// The kinds of frames between the node and a shared worker.
const (
	frameRequest = 'r' // begins a call
	frameMessage = 'm' // JSON about a running call, in either direction
	frameLog     = 'l' // bytes that the call has printed
	frameEnd     = 'e' // the result or the error; the call's code no longer runs

	// These are frameMessage and frameEnd with their content on descriptor 6. So the worker can write all frames on
	// descriptor 4 without a lock: the system does not mix short writes to a pipe.
	frameLongMessage, frameLongEnd = 'M', 'E'
)

// pipeSize is how many bytes a pipe can hold.
const pipeSize = 64 << 10

// Notes in the log of a call, about output that the worker has not assigned to one.
const (
	noteUnassigned = "pytasks: this log also gets what native code and background threads print in the shared " +
		"process, which may come from other calls.\n"
	noteLeftOut = "pytasks: native code or a background thread has printed in the shared process. That output is " +
		"left out, because the process runs calls of several users.\n"
)

// Mux is the connection to a worker that runs many calls at once. It is safe for concurrent use.
type Mux struct {
	w        *Worker
	Draining atomic.Bool // the worker gets no new calls

	mu       sync.Mutex
	calls    map[uint32]*sharedCall // by their numbers; nil once the worker has ended; guarded by mu
	number   uint32                 // of the latest call; guarded by mu
	peak     int                    // the most calls that it has had at once; guarded by mu
	owner    string                 // of its first call; guarded by mu
	isMixed  bool                   // it has had calls of other owners, too; guarded by mu
	outbox   [][]byte               // frames that have not been written; guarded by mu
	writing  bool                   // a goroutine empties outbox; guarded by mu
	isKilled bool                   // the node has killed it because of a call that does not stop; guarded by mu

	// These are set before the frames of the calls are closed.
	printed string // the end of the output that belongs to no call; "" if that may be another user's
	broken  error  // how the worker has broken the protocol, or nil
	victims int    // how many calls it had

	health health
	hog    hog
}

// received is a frame for a call, or what is wrong with it.
type received struct {
	answer
	err   error
	isEnd bool
}

// Share gives a worker that has just become ready its Mux. The caller must have called BeginCall.
func (w *Worker) Share() {
	m := &Mux{w: w, calls: map[uint32]*sharedCall{}}
	w.log.FinishCall()
	w.log.StartCall(unassigned{m})
	w.Mux = m
	w.cfg.Groups.Go(m.read)
}

// add gives a call its number. It returns false if the worker takes no more calls.
func (m *Mux) add(c *sharedCall) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.calls == nil || m.Draining.Load() {
		return false
	}
	if m.number++; m.number == 1 {
		m.owner = c.owner
	}
	if m.number == uint32(m.w.cfg.MaxCalls) || m.number == 1<<31 {
		m.Draining.Store(true)
	}
	c.number, m.calls[m.number] = m.number, c
	m.peak, m.isMixed = max(m.peak, len(m.calls)), m.isMixed || c.owner != m.owner
	return true
}

func (m *Mux) remove(c *sharedCall) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.calls, c.number)
	if m.Draining.Load() {
		m.killIfStuck()
	}
}

// send queues a frame, which begins with its length. It does not wait, because a call must be able to time out
// while the worker reads nothing.
func (m *Mux) send(number uint32, kind byte, frame []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.outbox = append(m.outbox, append(binary.BigEndian.AppendUint32(nil, number), kind), frame)
	if !m.writing {
		m.writing = true
		m.w.cfg.Groups.Go(m.write)
	}
}

// tell sends a call a message such as {"stop":true}.
func (m *Mux) tell(c *sharedCall, what string) { m.send(c.number, frameMessage, flagFrame(what)) }

// write empties the outbox. If the worker has ended, read notices that.
func (m *Mux) write() {
	for {
		m.mu.Lock()
		frames := m.outbox
		m.outbox, m.writing = nil, len(frames) > 0
		m.mu.Unlock()
		if len(frames) == 0 {
			return
		}
		var small []byte
		for _, frame := range frames {
			if len(frame) < pipeSize {
				small = append(small, frame...)
				continue
			}
			m.w.requests.Write(small)
			m.w.requests.Write(frame)
			small = small[:0]
		}
		m.w.requests.Write(small)
	}
}

// read passes frames to their calls until the worker has ended.
func (m *Mux) read() {
	var err error
	for err == nil {
		err = m.readFrame()
	}
	m.Draining.Store(true)
	w := m.w
	w.killAfter(err)
	<-w.Done
	<-w.log.Ended
	printed := w.log.FinishCall()

	m.mu.Lock()
	defer m.mu.Unlock()
	if err != io.EOF {
		m.broken = err
	}
	if m.victims = len(m.calls); !m.isMixed {
		m.printed = printed
	}
	for _, c := range m.calls {
		close(c.frames)
	}
	m.calls = nil
}

// readFrame reads one frame. The error is io.EOF if the worker has exited. Other errors concern all calls.
func (m *Mux) readFrame() error {
	var header [9]byte
	if _, err := io.ReadFull(m.w.answers, header[:]); err != nil {
		return io.EOF
	}
	kind, size := header[4], int64(binary.BigEndian.Uint32(header[5:]))
	content := m.w.answers
	switch kind {
	case frameMessage, frameLog, frameEnd:
	case frameLongMessage, frameLongEnd:
		content = m.w.stack.answers
	default:
		return badFrame("%w: it has the kind %q", errFrame, kind)
	}
	m.mu.Lock()
	c := m.calls[binary.BigEndian.Uint32(header[:])]
	m.mu.Unlock()

	limit, r := m.w.cfg.MaxResult, &received{isEnd: kind == frameEnd || kind == frameLongEnd}
	if c == nil || size > limit+frameSlack {
		if _, err := io.CopyN(io.Discard, content, size); err != nil {
			return io.EOF
		}
		if c != nil {
			r.err = TooLarge(size, limit)
			c.deliver(r)
		}
		return nil
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(content, text); err != nil {
		return io.EOF
	}
	if kind == frameLog {
		c.print(text)
		return nil
	}
	r.answer, r.err = parseAnswer(text, limit)
	c.deliver(r)
	return nil
}

// unassigned gets what a shared worker writes to its descriptors 1 and 2. Nobody knows which call that is from,
// and the C library may have kept it for long. So it reaches a log only if all calls have had the same owner.
type unassigned struct{ *Mux }

// Write passes output to the oldest call.
func (u unassigned) Write(p []byte) (int, error) {
	u.mu.Lock()
	var oldest *sharedCall
	for _, c := range u.calls {
		if oldest == nil || c.number < oldest.number {
			oldest = c
		}
	}
	isMixed, isAlone := u.isMixed, len(u.calls) == 1
	u.mu.Unlock()
	switch {
	case oldest == nil:
		u.w.log.LogIdle(string(p))
	case isMixed:
		oldest.note(noteLeftOut)
	default:
		if !isAlone {
			oldest.note(noteUnassigned)
		}
		oldest.print(p)
	}
	return len(p), nil
}

// CrashError is the error of a call whose worker has died by itself.
func (m *Mux) crashError() error {
	if m.broken != nil {
		return CopyError(m.broken)
	}
	return sharedHint(m.w.CrashError(m.printed), m.victims)
}

const (
	// hogSample is for how long findHog measures. It takes threads that have run for minHogTicks, of 10 ms each.
	hogSample, minHogTicks = 300 * time.Millisecond, 2
	// loopFile, in the folder for temporary files, has the number of the call that runs on the event loop.
	loopFile = valuePrefix + "loop"

	// A shared worker is replaced if it has more temporary files than this, or more bytes in them.
	maxTmpFiles, maxTmpBytes = 10_000, 1 << 30
	// tmpCheck is the shortest time between two looks at them.
	tmpCheck = 5 * time.Second

	// What each running call may hold without looking like a leak.
	memoryPerCall, handlesPerCall = 256 << 10, 4
)

// giveUp notes that a call does not stop. Its worker gets no new calls, and is killed when that harms nobody.
func (m *Mux) giveUp(c *sharedCall) {
	c.note("pytasks: the call does not stop. It ends with its process, when the other calls there have finished.\n")
	m.Draining.Store(true)
	m.mu.Lock()
	defer m.mu.Unlock()
	if c.stuckAt.IsZero() {
		c.stuckAt = time.Now()
	}
	m.killIfStuck()
}

// killIfStuck kills the worker if only calls that do not stop are left. It does not wait for calls that these
// may keep from ever finishing, unless running them again is not allowed. mu is held.
func (m *Mux) killIfStuck() {
	var isStuck, isOverdue, isFrozen, hasOthers bool
	for _, c := range m.calls {
		switch {
		case c.stuckAt.IsZero():
			hasOthers = true
		case time.Since(c.stuckAt) > m.w.cfg.Soft+m.w.cfg.Term:
			isOverdue, isFrozen = true, isFrozen || !c.stopping
			fallthrough
		default:
			isStuck = true
		}
	}
	if !isStuck || m.isKilled || hasOthers && !isOverdue {
		return
	}
	blocker := m.calls[m.loopCall()]
	isBlocked := blocker != nil && !blocker.stuckAt.IsZero()
	for _, c := range m.calls {
		isStalled := isFrozen || c.waiting || isBlocked && (c.onLoop || c.thread == 0)
		if c.stuckAt.IsZero() && (!isStalled || !c.repeatable && c.thread != 0) {
			return
		}
	}
	m.isKilled = true
	m.w.Kill()
}

// loopCall returns the number of the call whose code the event loop is running, or 0. The file is mapped into
// the worker's memory, so this works even if the worker cannot answer.
func (m *Mux) loopCall() uint32 {
	root, err := os.OpenRoot(m.w.base)
	if err != nil {
		return 0
	}
	defer root.Close()
	file, err := root.OpenFile(filepath.Base(m.w.tmp.Path)+"/"+loopFile, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return 0
	}
	defer file.Close()
	var number [4]byte
	if _, err := io.ReadFull(io.NewSectionReader(file, 0, 4), number[:]); err != nil {
		return 0
	}
	return binary.NativeEndian.Uint32(number[:])
}

// hog is the latest result of findHog.
type hog struct {
	mu     sync.Mutex // held during a measurement, so that all calls that ask meanwhile get its result
	number uint32     // guarded by mu
	at     time.Time  // guarded by mu
}

// findHog returns the number of the call that keeps a worker from answering, or 0 if that is unknown. Native code
// can keep all other threads of Python from running. Then its thread is the only one that uses a CPU.
func (m *Mux) findHog() uint32 {
	m.hog.mu.Lock()
	defer m.hog.mu.Unlock()
	if time.Since(m.hog.at) < 2*hogSample {
		return m.hog.number
	}
	before := procfs.ThreadTicks(m.w.PID)
	time.Sleep(hogSample)
	var busiest, most, all int
	for thread, ticks := range procfs.ThreadTicks(m.w.PID) {
		used := ticks - before[thread]
		if all += used; used > most {
			busiest, most = thread, used
		}
	}
	m.hog.number, m.hog.at = 0, time.Now()
	if most < minHogTicks || 2*most <= all {
		return 0
	}
	onLoop := m.loopCall()
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, c := range m.calls {
		if c.thread == busiest && (!c.onLoop || c.number == onLoop) {
			m.hog.number = c.number
		}
	}
	return m.hog.number
}

// health is what AfterCall remembers.
type health struct {
	mu         sync.Mutex // also guards the worker's calls and leaks
	peak       int        // of the mux when leaks began to measure; guarded by mu
	tmpChecked time.Time  // guarded by mu
}

// AfterCall returns why the worker should be replaced, or "".
func (m *Mux) AfterCall(failed bool) string {
	m.mu.Lock()
	peak := m.peak
	m.mu.Unlock()
	h, w := &m.health, m.w
	h.mu.Lock()
	defer h.mu.Unlock()
	if peak > h.peak { // more calls at once need more threads and connections
		h.peak = peak
		w.leaks = leakCheck{slack: usage{memory: int64(peak) * memoryPerCall, handles: int64(peak) * handlesPerCall}}
	}
	w.calls++
	w.leaks.countCall(failed)
	switch {
	case w.isLeaking():
		return "it leaks"
	case w.isTooLarge():
		return "it holds too much memory"
	case time.Since(h.tmpChecked) < tmpCheck:
		return ""
	}
	h.tmpChecked = time.Now()
	if isFull(w.tmp.Path) {
		return "its calls have left too many files in TMPDIR"
	}
	return ""
}

// isFull reports whether a folder has more than maxTmpFiles or maxTmpBytes.
func isFull(folder string) bool {
	var files, bytes int64
	isOver := func() bool { return files > maxTmpFiles || bytes > maxTmpBytes }
	filepath.WalkDir(folder, func(_ string, entry fs.DirEntry, err error) error {
		if err != nil || strings.HasPrefix(entry.Name(), valuePrefix) { // the node is about to take those
			return nil
		}
		if info, err := entry.Info(); err == nil {
			files, bytes = files+1, bytes+info.Size()
		}
		if isOver() {
			return filepath.SkipAll
		}
		return nil
	})
	return isOver()
}

// sharedEnv returns the variables that a worker needs to run many calls at once.
func sharedEnv(concurrency int) []string {
	if concurrency == 0 {
		return nil
	}
	// By default, the C library has eight heaps for each CPU, and none uses what another has freed.
	return []string{"_PYTASKS_CONCURRENCY=" + strconv.Itoa(concurrency), "MALLOC_ARENA_MAX=2"}
}
