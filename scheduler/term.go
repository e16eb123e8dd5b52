package scheduler

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/scheduler/internal/placement"
	"pytasks/scheduler/internal/schedules"
	"pytasks/scheduler/workflows"
)

const (
	// refusedPause is the pause after the log refused an entry, for example while the leadership is
	// being transferred. The next entry would be refused too.
	refusedPause = 20 * time.Millisecond
	// upkeepEvery is how often leases and limits are checked.
	upkeepEvery = 500 * time.Millisecond
	// clockReportWait is how long a new leader waits for the clocks of other nodes.
	clockReportWait = 300 * time.Millisecond
)

// term is one period in which this node leads. It has everything that the leader knows and that is
// not in the log.
type term struct {
	*Scheduler
	log     *slog.Logger
	workers *workers
	clock   *clock
	placer  *placement.Placer

	reports       chan *request // commands with IsReport
	newWork       chan *request // all other commands
	wake          chan struct{} // the state changed; capacity 1
	ended         chan struct{} // closed when all requests have been answered
	entriesOut    atomic.Int32  // log entries that were proposed and not yet applied
	waitingWeight atomic.Int64  // total weight of the requests in the two channels
	wg            sync.WaitGroup

	workflows    *workflows.Driver
	flight       *inFlight
	agenda       *schedules.Agenda
	sickNodes    map[uint32]bool // see logSickNodes; used by run only
	probedSilent time.Time       // when checkLeases last probed the silent nodes; used by run only

	applied      []appliedAt               // of the last keepFresh; see nextDiskPurge
	floodBytes   atomic.Int64              // more finished tasks than this do not fit the smallest disk; 0 if unknown
	floodedSince atomic.Pointer[time.Time] // nil while they fit
	warnOfDisk   rate.Sometimes
	purgedAt     time.Time // when startPurges last began to purge; used by run only
	purgedKept   fsm.Usage // the finished tasks at that time

	purging  atomic.Bool
	removing atomic.Bool // a removal of a pack is being continued

	packsChanged atomic.Bool // packs changed since the leader last updated their schedules
	packsUpdate  atomic.Bool // such an update is running
	packsFailed  atomic.Bool // the last such update failed
	// earlierBoots has the boot of each node that was registered when this term began. Those
	// processes know the cluster's time.
	earlierBoots map[uint32]uint64
}

func newTerm(s *Scheduler, number uint64) *term {
	t := &term{
		warnOfDisk: rate.Sometimes{Interval: 10 * time.Minute},
		Scheduler:  s, log: s.cfg.Logger.With("term", number),
		clock:   newClock(s.cfg.Now, s.state, s.Time()),
		agenda:  schedules.New(s.state, s.cfg.Schedules, s.cfg.KeepFinished),
		reports: make(chan *request, 64), newWork: make(chan *request, 64),
		wake: make(chan struct{}, 1), ended: make(chan struct{}),
		earlierBoots: map[uint32]uint64{},
	}
	for _, n := range s.state.Nodes() {
		t.earlierBoots[n.Number] = n.Boot
	}
	t.placer = placement.New(placement.Config{
		State: s.state, IsVoter: s.cfg.Cluster.IsVoter, Self: s.cfg.Self, WarmProcesses: s.cfg.WarmProcesses,
		IsHeld: t.isHeld,
	})
	t.workers = newWorkers(&s.cfg, t.placer.Touch)
	t.clock.heardFromMost = t.workers.heardFromMost
	t.flight = &inFlight{placer: t.placer}
	t.workflows = workflows.New(workflows.Config{
		State: s.state, Blobs: s.cfg.Blobs, Do: t.do, MaxAheadOf: t.maxPartsAhead, Logger: t.log,
	})
	t.packsChanged.Store(true)
	return t
}

// request has the commands of one call.
type request struct {
	cmds   []*fsm.Command
	weight int64 // number of commands; a Submit counts as the number of its tasks
	bytes  int   // approximate size in a log entry
	outs   []*fsm.Outcome
	err    error
	done   chan struct{}
}

func newRequest(cmds []*fsm.Command) *request {
	r := &request{cmds: cmds, outs: make([]*fsm.Outcome, len(cmds)), done: make(chan struct{})}
	for _, c := range cmds {
		r.bytes += c.ApproxSize()
		r.weight++
		if s := c.GetSubmit(); s != nil {
			r.weight += int64(len(s.Tasks)) - 1
		}
	}
	return r
}

func (r *request) answer(err error) {
	r.err = err
	close(r.done)
}

// do adds the commands of one call to the next entry and waits for their outcomes.
func (t *term) do(ctx context.Context, cmds []*fsm.Command) ([]*fsm.Outcome, error) {
	r, patience := newRequest(cmds), t.patience(cmds)
	lane := t.newWork
	if len(cmds) > 0 && cmds[0].IsReport() {
		lane = t.reports
	}
	select {
	case lane <- r:
		if t.waitingWeight.Add(r.weight) < maxEntryCommands/2 && patience > 0 && len(lane) < cap(lane)/2 {
			defer time.AfterFunc(patience, t.notify).Stop()
		} else {
			t.notify()
		}
	case <-t.ended:
		return nil, fsm.ErrNoLeader
	case <-ctx.Done():
		return nil, fsm.ErrNoLeader
	}
	select {
	case <-r.done:
		return r.outs, r.err
	case <-ctx.Done():
		return nil, fsm.ErrUnknown
	case <-t.ended:
	}
	select {
	case <-r.done:
		return r.outs, r.err
	default:
		return nil, fsm.ErrNoLeader // close had already emptied the channels
	}
}

// notify makes run look for work.
func (t *term) notify() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

// run builds and proposes entries until ctx ends.
func (t *term) run(ctx context.Context) error {
	defer t.close()
	for _, n := range t.state.Nodes() {
		t.suspect(n.Id) // the node may have died while there was no leader
	}
	t.wg.Go(func() { _ = t.workflows.Run(ctx) })
	upkeep := time.Tick(upkeepEvery)
	due := time.NewTimer(clockReportWait) // the first entry can be built by then
	defer due.Stop()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-t.wake:
		case <-due.C:
		case <-upkeep:
			t.upkeep(ctx)
		}
		t.startPackUpdate(ctx)
		for more := t.clockReady(); more && t.mayPropose(); more = t.waitingWeight.Load() > 0 {
			t.proposeNext(ctx)
		}
		if t.mayPropose() && t.clockReady() {
			t.armDue(due)
		}
	}
}

// clockReady reports whether enough nodes have reported their clocks to build the first entry: most
// of those that are up, or fewer after clockReportWait.
func (t *term) clockReady() bool {
	return time.Since(t.clock.start) >= clockReportWait || t.workers.heardFromMost()
}

// peekNow returns the cluster's time in ms. It does not start the clock before that is ready, because it would start
// with this node's own time, which may be wrong.
func (t *term) peekNow() int64 {
	if t.clockReady() {
		return t.clock.now()
	}
	return max(t.Time(), t.state.Now())
}

// proposeNext builds an entry and proposes it, if there is anything to do.
func (t *term) proposeNext(ctx context.Context) {
	requests := t.gather()
	e := t.build(requests)
	if len(e.cmds) == 0 {
		t.flight.remove(e)
		e.answer(nil, nil)
		return
	}
	t.entriesOut.Add(1)
	t.wg.Go(func() {
		start, pause := time.Now(), refusedPause
		if t.propose(ctx, e) {
			pause = t.gatherPause(len(requests), time.Since(start))
		}
		if pause > 0 {
			select {
			case <-time.After(pause):
			case <-ctx.Done():
			}
		}
		t.entriesOut.Add(-1)
		t.notify()
	})
}

// armDue sets the timer for the next scheduled task or tick of a schedule. If it is due already, an
// entry that deals with it is on its way.
func (t *term) armDue(due *time.Timer) {
	ms, ok := t.state.NextDue()
	if !ok || t.agenda.DueMs() < ms {
		ms = t.agenda.DueMs()
	}
	due.Reset(max(time.Duration(ms-t.clock.now())*time.Millisecond, 5*time.Millisecond))
}

// gather returns the requests for the next entry, reports first. Only the last one may exceed the
// limits of an entry.
func (t *term) gather() []*request {
	var rs []*request
	n, bytes := 0, 0
	for _, lane := range []chan *request{t.reports, t.newWork} {
		for len(lane) > 0 && n < maxEntryCommands && bytes < maxEntryBytes {
			r := <-lane // only run receives, so this does not block
			t.waitingWeight.Add(-r.weight)
			rs, n, bytes = append(rs, r), n+len(r.cmds), bytes+r.bytes
		}
	}
	return rs
}

// close waits for the entries on their way and answers the remaining requests.
func (t *term) close() {
	t.wg.Wait()
	defer close(t.ended)
	for rs := t.gather(); rs != nil; rs = t.gather() {
		for _, r := range rs {
			r.answer(fsm.ErrNoLeader)
		}
	}
}

// propose writes an entry to the log, answers its requests and notifies the nodes. It reports
// whether the next entry may follow without a pause.
func (t *term) propose(ctx context.Context, e *entry) bool {
	var outs []*fsm.Outcome // nil if the entry failed
	defer func() {
		t.flight.remove(e)
		t.settleTicks(e, outs)
	}()
	data, err := fsm.EncodeEntry(&fsm.Entry{NowMs: e.now, Commands: e.cmds})
	if err != nil {
		e.answer(nil, err)
		return true // other entries may be encodable
	}
	start := time.Now()
	resp, index, err := t.cfg.Cluster.Propose(ctx, data)
	if err != nil {
		t.log.Debug("entry failed", "commands", len(e.cmds), "err", err)
		e.answer(nil, err)
		return false
	}
	_ = t.cfg.Fault.At("scheduler.commit.after")
	t.workers.noteCommit(time.Since(start))
	t.metrics.commit.Observe(time.Since(start).Seconds())
	t.metrics.batch.Observe(float64(len(e.cmds)))
	if outs, _ = resp.([]*fsm.Outcome); len(outs) != len(e.cmds) {
		outs = nil
		e.answer(nil, fsm.ErrUnknown)
		return true
	}
	t.notifyNodes(ctx, index, e)
	t.observeOutcomes(e, outs)
	_ = t.cfg.Fault.At("scheduler.answer.before")
	e.answer(outs, nil)
	return true
}

// observeOutcomes counts stale results. If a name is taken, it checks whether the node with that
// name is still running.
func (t *term) observeOutcomes(e *entry, outs []*fsm.Outcome) {
	for i, out := range outs {
		switch k := e.cmds[i].Kind.(type) {
		case *fsm.Command_Finish:
			if out.Code == fsm.Code_STALE {
				t.metrics.stale.Inc()
			}
		case *fsm.Command_NodeUp:
			if out.Code != fsm.Code_NAME_TAKEN {
				continue
			}
			for _, n := range t.state.Nodes() {
				if n.Name == k.NodeUp.Name && n.Id != k.NodeUp.Id {
					t.suspect(n.Id)
				}
			}
		}
	}
}

const (
	// entriesInFlight is how many log entries the leader proposes at once. While they are on their
	// way, more commands gather for the next entry. Each entry costs every node a write to disk. So
	// if fewInFlight are on their way, the leader proposes another one only if it is large, with a
	// weight of at least largeEntry.
	entriesInFlight = 4
	fewInFlight     = 2
	largeEntry      = 256
	// busyEntry is the number of requests from which an entry is followed by a pause of at most maxGatherPause.
	busyEntry      = 8
	maxGatherPause = 20 * time.Millisecond
	// minPatience and maxPatience are the range in which results wait for those of other nodes.
	minPatience, maxPatience = 5 * time.Millisecond, 50 * time.Millisecond
)

// mayPropose reports whether the leader may propose one more entry now. If not, run is notified
// when an entry is done.
func (t *term) mayPropose() bool {
	n := t.entriesOut.Load()
	few := int32(fewInFlight)
	if t.workers.count() > placement.FewWorkers {
		few = 1 // seven disks write each entry, and requests from many nodes arrive one by one
	}
	return n < few || n < entriesInFlight && t.waitingWeight.Load() >= largeEntry
}

// gatherPause returns how long commands gather after an entry was committed, unless they fill a large one. In a
// busy cluster of many nodes, that is as long as the commit took: the callers that were just answered then share
// the next entry with those that wait, which halves the writes.
func (t *term) gatherPause(requests int, took time.Duration) time.Duration {
	if requests < busyEntry || t.workers.count() <= placement.FewWorkers {
		return 0
	}
	return min(took, maxGatherPause)
}

// patience returns how long commands may wait for an entry that is written anyway. That is 0, except for several
// results from a node that has work for at least twice as long. So busy nodes share their entries.
func (t *term) patience(cmds []*fsm.Command) time.Duration {
	if len(cmds) < 2 {
		return 0
	}
	var took time.Duration
	for _, c := range cmds {
		f := c.GetFinish()
		if len(f.GetKey()) != len(fsm.Key{}) || f.Error != nil {
			return 0
		}
		took += time.Duration(f.RunUs) * time.Microsecond
	}
	each := took / time.Duration(len(cmds))
	a, _, _ := t.state.CurrentAttempt(fsm.Key(cmds[0].GetFinish().Key))
	node := t.state.Node(a.NodeBoot.GetNode())
	running := t.state.Running(node.GetNumber())
	if node == nil || running == 0 || each > placement.MaxShortTask ||
		each*time.Duration(running-len(cmds)) < 2*minPatience {
		return 0
	}
	// The needs of its tasks, as a multiple of its CPUs, say how many rounds of them it has.
	rounds := t.state.NodeLoadByPriority(node.Number).Used().CPU / max(1, node.Capacity().CPU)
	waiting := int(rounds)*(running-len(cmds))/running - 1
	if wait := each * time.Duration(waiting) / 2; wait >= minPatience {
		return min(wait, maxPatience)
	}
	return 0
}

// notifyNodes tells the nodes at once which tasks the entry assigned to them. It leaves out tasks
// that the state does not show as assigned: only the log decides.
func (t *term) notifyNodes(ctx context.Context, index uint64, e *entry) {
	var notices map[string]*fsm.AssignmentNotice
	for _, a := range e.Assignments {
		if a.NodeID == t.cfg.Self {
			continue // its executor observes its own state
		}
		task, err := t.state.TaskByKey(a.Key)
		if err != nil || task.GetStatus() != fsm.Status_STARTED ||
			!task.NodeBoot.Is(a.NodeBoot) || task.Attempt != a.Attempt {
			continue
		}
		if notices == nil {
			notices = map[string]*fsm.AssignmentNotice{}
		}
		n := notices[a.NodeID]
		if n == nil {
			n = &fsm.AssignmentNotice{Index: index}
			notices[a.NodeID] = n
		}
		task = forNode(t.state.WithInputs(task))
		if task.Step != nil {
			t.addResults(ctx, task)
		}
		n.Tasks = append(n.Tasks, task)
	}
	for id, n := range notices {
		t.cfg.Cluster.NotifyAssigned(id, n)
	}
}

// maxNoticeArgs limits the arguments that the leader sends to a node with a new attempt, in bytes, including
// the results in them. maxNoticeParts limits the length of each list of results.
const maxNoticeArgs, maxNoticeParts = 64 << 10, 100

// addResults puts small results into the arguments of a step. Otherwise, the node would have to
// wait until its own state contains them, which can take 200 ms. If addResults cannot do it, the
// node does.
func (t *term) addResults(ctx context.Context, task *fsm.Task) {
	r := &results.Reader{State: t.state, Blobs: noBlobs{}, MaxParts: maxNoticeParts}
	if filled, err := r.Args(ctx, task, task.Args, maxNoticeArgs); err == nil && task.ArgsBlob == nil {
		task.Args = filled.JSON
		task.Files = append(task.Files[:len(task.Files):len(task.Files)], filled.Files...)
	}
}

// noBlobs implements results.Blobs for callers that cannot wait for large results.
type noBlobs struct{}

func (noBlobs) Load(context.Context, *fsm.Blob) ([]byte, error) { return nil, results.ErrTooLarge }

// forNode returns the part of a task's record that the node needs to run it.
func forNode(t *fsm.Task) *fsm.Task {
	if t.Attempt == 1 && t.Step == nil && len(t.After)+len(t.Tags) == 0 && t.Resume == nil {
		return t // it has little else
	}
	var resume *fsm.Resume // the node needs no keys
	if t.Resume != nil {
		resume = &fsm.Resume{}
	}
	return &fsm.Task{
		Key: t.Key, CustomId: t.CustomId, Type: t.Type, Release: t.Release,
		Args: t.Args, ArgsBlob: t.ArgsBlob, Files: t.Files, Tagged: t.Tagged, Cache: t.Cache,
		TimeoutMs: t.TimeoutMs, Resources: t.Resources, Attempt: t.Attempt, NodeBoot: t.NodeBoot, Priority: t.Priority,
		Owner: t.Owner, OwnerEpoch: t.OwnerEpoch, Deadline: t.Deadline, Retry: t.Retry, Step: t.Step,
		Parent: t.Parent, Trace: t.Trace, Latest: t.Latest, OnAbort: t.OnAbort, Unconfirmed: t.Unconfirmed,
		RunsCode: t.RunsCode, Protected: t.Protected, Saved: t.Saved, LostAfterMs: t.LostAfterMs, Limit: t.Limit,
		GivenBack: t.GivenBack, Run: t.Run, RunStart: t.RunStart, CreatedMs: t.CreatedMs, AssignedMs: t.AssignedMs,
		Graph: t.Graph, ProgramStart: t.ProgramStart, Folder: t.Folder, Program: t.Program, Open: t.Open, Resume: resume,
	}
}

// upkeep does the periodic work: it moves the tasks of silent nodes, reserves nodes for tasks that have
// waited long, ends deadlocks, and purges old records. It also completes removals of packs whose
// callers have gone, and retries failed updates of schedules.
func (t *term) upkeep(ctx context.Context) {
	if t.packsFailed.Swap(false) {
		t.packsChanged.Store(true)
	}
	t.agenda.Retry()
	t.placer.Review(t.workers.list(), time.Now(), t.clock.now()-t.state.ClockOffset())
	if victim, cmds := t.placer.BreakDeadlock(t.workers.list(), time.Now()); victim != nil {
		t.log.Warn("all tasks wait for others, which cannot start: one of them fails", "task", victim.ID())
		t.wg.Go(func() {
			if _, err := t.do(ctx, cmds); err != nil {
				t.log.Debug("could not end a deadlock yet", "err", err)
			}
		})
	}
	t.logSickNodes()
	t.workflows.LookForRoom()
	t.checkLeases(ctx)
	t.startPurges(ctx)
	if r := t.unfinishedRemoval(); r != nil && t.removing.CompareAndSwap(false, true) {
		t.wg.Go(func() {
			defer t.removing.Store(false)
			if _, err := t.do(ctx, []*fsm.Command{{Kind: &fsm.Command_PackRemove{PackRemove: r}}}); err != nil {
				t.log.Debug("could not continue the removal of a pack", "pack", r.Name, "err", err)
			}
		})
	}
}

// unfinishedRemoval returns the next command for a pack whose removal is not complete, nil if there
// is none. The caller that began the removal may be gone. It also removes scripts whose packages nobody uses.
func (t *term) unfinishedRemoval() *fsm.PackRemove {
	for _, p := range t.state.Packs() {
		for _, r := range p.Releases {
			if r.Removing {
				return &fsm.PackRemove{
					Name: p.Name, Release: r.Release, Force: true, Limit: fsm.RemoveLimit, Resume: true,
				}
			}
		}
	}
	if pack, release := t.state.UnusedEnvironment(t.clock.now() - keepEnvironments.Milliseconds()); release != "" {
		return &fsm.PackRemove{Name: pack, Release: release}
	}
	return nil
}
