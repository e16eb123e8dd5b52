package fsm

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// TestGraphs runs random graphs on nodes that lose their values. The model plays the nodes: it computes each value
// from the inputs that the state names, and remembers which versions of other values went into it. It checks that:
//
//   - stored results never come from two versions of one value, and equal the local result unless code is random;
//   - a task fails only for a cause that the model knows;
//   - exactly the lineage of unfinished tasks is pinned, and nodes keep the values that these tasks take;
//   - a replica that restarts, or is restored from a snapshot, has the same outcomes, records, index and counts;
//   - a repeated command changes nothing;
//   - every task can end, and then nothing is left.
func TestGraphs(t *testing.T) {
	dir := fastDir(t)
	rapid.Check(t, func(rt *rapid.T) {
		g := &graphs{
			rt: rt, dir: dir, records: map[Key]*Task{}, code: map[Key]*graphCode{}, sources: map[string][]version{},
			saved: map[Key][]version{}, seen: map[Key]string{}, stores: map[uint32]map[string]Key{1: {}, 2: {}},
		}
		g.machine, g.replica = g.open(g.folder()), g.open(g.folder())
		defer func() {
			g.close(g.machine)
			g.close(g.replica)
		}()
		g.apply(levelRaise(pickOne[uint32](g, Level6, Level6, Level4)), up("id1", "alpha", 1), up("id2", "beta", 1))
		for i := range 60 {
			if g.step(); i%15 == 14 {
				g.reopenReplica(i%2 == 0)
			}
		}
		g.drain()
	})
}

// graphs is one sequence of TestGraphs.
type graphs struct {
	*machine
	replica *machine
	rt      *rapid.T
	dir     string

	records map[Key]*Task
	code    map[Key]*graphCode        // of the tasks that the model has submitted
	stores  map[uint32]map[string]Key // the values on each node, with their tasks
	sources map[string][]version      // what has gone into a value
	saved   map[Key][]version         // what has gone into the checkpoint of a task
	seen    map[Key]string            // the version of each value that has gone into stored results
	runs    int
}

// graphCode is what a task does.
type graphCode struct {
	inputs []Key
	kind   string // "pure", "random", or "constant" if it ignores its inputs
	large  bool
	local  string // the result of a local call; "" if it is random
	harmed bool   // the model has failed, cancelled or deleted it, or one of its remakes
}

type version struct {
	task  Key
	value string
}

func pickOne[T any](g *graphs, values ...T) T { return rapid.SampledFrom(values).Draw(g.rt, "choice") }

func valueOf(parts ...any) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, parts...)))[:32]
}

func (g *graphs) folder() string {
	folder, err := os.MkdirTemp(g.dir, "")
	if err != nil {
		g.rt.Fatal(err)
	}
	return folder
}

func (g *graphs) open(folder string) *machine {
	m := openMachine(g.rt, folder)
	still(m.State)
	return m
}

func (g *graphs) close(m *machine) {
	(&replay{t: g.rt}).close(m.State)
	_ = os.RemoveAll(m.cfg.Dir)
}

func (g *graphs) reopenReplica(fromSnapshot bool) {
	old := g.replica
	snap := snapshotBytes(g.rt, old.State)
	if !bytes.Equal(snap, snapshotBytes(g.rt, g.State)) {
		g.rt.Fatal("the replica has another snapshot")
	}
	if !fromSnapshot {
		old.mustFlush()
		g.replica = g.open(killed(g.rt, old.State, g.folder()))
		g.close(old)
	} else if err := old.FSM().Restore(readCloser{bytes.NewReader(snap)}); err != nil {
		g.rt.Fatal(err)
	}
	g.checkIndex()
}

// tasks returns the tasks with some statuses, or all.
func (g *graphs) tasks(statuses ...Status) (tasks []*Task) {
	for _, key := range slices.SortedFunc(maps.Keys(g.records), Key.Compare) {
		if t := g.records[key]; statuses == nil || slices.Contains(statuses, t.Status) {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// withOne calls f for one of the tasks with some statuses, if there is any.
func (g *graphs) withOne(f func(*Task), statuses ...Status) {
	if tasks := g.tasks(statuses...); tasks != nil {
		f(tasks[rapid.IntRange(0, len(tasks)-1).Draw(g.rt, "task")])
	}
}

func (g *graphs) step() {
	g.clock += pickOne[int64](g, 1, 1, 100, awaitReaders.Milliseconds())
	switch pickOne(g, "run", "run", "run", "submit", "run", "run", "lose", "run", "lose", "run", "submit", "harm", "delete") {
	case "submit":
		g.submitSome()
	case "run":
		g.apply(tick(pickOne[uint32](g, 100, 100, 1)))
		g.withOne(func(t *Task) {
			if t.Status == Status_PENDING {
				g.assignTo(t, pickOne[uint32](g, 1, 2))
			}
			g.run(g.records[Key(t.Key)], pickOne(g, "finish", "finish", "finish", "finish", "save", "again"))
		}, Status_PENDING, Status_STARTED)
	case "lose":
		node := pickOne[uint32](g, 1, 2)
		n := g.Node(node)
		if clear(g.stores[node]); pickOne(g, false, true) {
			g.apply(up(n.Id, n.Name, n.Boot+1))
		}
		g.sweep()
	case "harm":
		g.withOne(func(t *Task) {
			g.harm(t)
			g.applyTwice(pickOne(g, cancel(t.ID()), fail(Key(t.Key), t.Attempt)))
		}, Status_SCHEDULED, Status_PENDING, Status_STARTED)
	case "delete":
		g.withOne(func(t *Task) {
			g.remove(pickOne(g, taskDelete(t.ID()), deleteFilesOf(t.ID()), purgeAll(),
				purge(&Purge{MaxCount: 1, MaxBytes: 1 << 20, Limit: 3})))
		}, Status_SUCCESS)
	}
}

func (g *graphs) harm(t *Task) { g.code[t.ValueKey()].harmed = true }

// submitSome submits a batch. Most inputs are the task before, because long chains have the most lineage.
func (g *graphs) submitSome() {
	var tasks []*NewTask
	first := len(g.code) + 1
	for i := range pickOne(g, 3, 1, 5) {
		i += first
		code := &graphCode{kind: pickOne(g, "pure", "random", "pure", "constant"), large: pickOne(g, true, true, true, false)}
		var inputs []int
		for range pickOne(g, 1, 1, 0, 2) {
			from := i - pickOne(g, 1, 1, 2, 3, 7)
			if from >= first || g.records[k(from)] != nil {
				inputs, code.inputs = append(inputs, from), append(code.inputs, k(from))
			}
		}
		var values []string
		for _, input := range code.inputs {
			values = append(values, g.code[input].local)
		}
		if code.kind == "constant" {
			values = nil
		}
		if code.kind != "random" && !slices.Contains(values, "") {
			code.local = valueOf(k(i), values)
		}
		g.code[k(i)] = code
		tasks = append(tasks, task(i, taking(inputs...), readers(pickOne[uint32](g, 1, 1, 2, 0)), inRun("r", 1)))
	}
	g.applyTwice(submit(tasks...))
}

func (g *graphs) assignTo(t *Task, node uint32) {
	g.applyTwice(assign(Key(t.Key), t.Attempt+1, place(node, g.Node(node).Boot)))
}

// fetch gets the values of a running task's inputs, as its node would.
func (g *graphs) fetch(t *Task) (inputs []version, lost []*LostInput) {
	described, err := g.Inputs(Key(t.Key), 0, 1<<20)
	isInput := func(in *Input, key Key) bool { return Key(in.Key) == key }
	if err != nil || !slices.EqualFunc(described, g.code[t.ValueKey()].inputs, isInput) {
		g.rt.Fatalf("%v has the inputs %v, %v", t, described, err)
	}
	here := g.stores[t.NodeBoot.Node]
	for _, in := range described {
		value := strings.Trim(string(in.Result), `"`)
		if in.ResultBlob != nil {
			value = string(in.ResultBlob.Digest)
		}
		_, isHere := here[value]
		_, isThere := g.stores[g.NodeByID(in.Holder).GetNumber()][value]
		if in.Depth > 0 && !isHere && !isThere {
			lost = append(lost, &LostInput{Key: in.Key, Remade: in.Remade})
		} else if in.Depth > 0 {
			here[value] = Key(in.Key)
		}
		inputs = append(inputs, version{Key(in.Key), value})
	}
	return inputs, lost
}

// run lets a running task finish, save a checkpoint, or ask for another attempt.
func (g *graphs) run(t *Task, how string) {
	key, code := Key(t.Key), g.code[t.ValueKey()]
	inputs, lost := g.fetch(t)
	if lost != nil {
		g.applyTwice(giveBack(key, t.Attempt, lost...))
		return
	}
	if code.kind == "constant" {
		inputs = nil
	}
	var values []string
	sources := slices.Concat(g.saved[key], inputs)
	for _, in := range inputs {
		values, sources = append(values, in.value), append(sources, g.sources[in.value]...)
	}
	switch g.runs++; how {
	case "save":
		g.saved[key] = sources
		g.applyTwice(save(key, t.Attempt, t.Saved.GetNumber()+1, fmt.Sprint(g.runs)))
		return
	case "again":
		g.applyTwice(runAgain(key, t.Attempt, &Again{}))
		return
	}
	value := valueOf(t.ValueKey(), values)
	if code.kind == "random" {
		value = valueOf(g.runs)
	}
	g.sources[value] = sources
	c := finish(key, t.Attempt, `"`+value+`"`)
	if code.large && t.Graph.GetReaders() > 0 {
		c, g.stores[t.NodeBoot.Node][value] = finish(key, t.Attempt, "", heldAs(value)), t.ValueKey()
		c.GetFinish().Held.Copied = g.Level() >= Level6 && g.runs%4 == 0
	} else if code.large {
		c = finishLarge(key, t.Attempt, blobOf(value, 900))
	}
	g.finishWithReaders(t, c)
}

// finishWithReaders may start a reader in the entry that finishes its input, as the scheduler does.
func (g *graphs) finishWithReaders(t *Task, c *Command) {
	ready, _ := g.ReadiedBy([]*Task{t})
	if len(ready) == 0 || g.runs%2 == 0 {
		g.applyTwice(c)
	} else if outs := g.apply(c, tick(1000), assign(Key(ready[0].Key), ready[0].Attempt+1, t.NodeBoot)); outs[2].Err() != nil {
		g.rt.Fatalf("%v is not ready after %v: %v", ready[0], t, outs)
	}
}

// sweep removes the values that the state does not want.
func (g *graphs) sweep() {
	for _, store := range g.stores {
		unwanted, err := g.Unwanted(slices.Collect(maps.Values(store)))
		if err != nil {
			g.rt.Fatal(err)
		}
		for _, t := range g.records {
			for _, key := range g.code[t.ValueKey()].inputs {
				input := g.records[key].GetGraph()
				if !t.Status.Final() && input.GetHeld() != nil && input.Lost == nil && slices.Contains(unwanted, key) {
					g.rt.Fatalf("the value of %s is unwanted, but %v takes it", key, t)
				}
			}
		}
		maps.DeleteFunc(store, func(_ string, task Key) bool { return slices.Contains(unwanted, task) })
	}
}

// pinned returns the inputs of unfinished tasks, and the inputs of the held ones among them, and so on.
func (g *graphs) pinned() map[Key]bool {
	pinned := map[Key]bool{}
	var pinInputs func(Key)
	pinInputs = func(key Key) {
		for _, input := range g.code[key].inputs {
			if !pinned[input] {
				if pinned[input] = true; g.records[input].GetGraph().GetHeld() != nil {
					pinInputs(input)
				}
			}
		}
	}
	for _, t := range g.records {
		if !t.Status.Final() {
			pinInputs(t.ValueKey())
		}
	}
	return pinned
}

// remove applies a command that deletes tasks or their files.
func (g *graphs) remove(c *Command) {
	before, pinned := maps.Clone(g.records), g.pinned()
	g.apply(c)
	for key, old := range before {
		if t := g.records[key]; t != nil && t.FilesDeleted == old.FilesDeleted {
			continue
		}
		if pinned[key] {
			g.rt.Fatalf("%v has deleted %v, which is pinned", c, old)
		}
		if old.Graph.GetRemakes() == nil {
			g.harm(old)
		}
	}
}

func (g *graphs) applyTwice(c *Command) {
	if g.apply(c); g.index%3 != 0 {
		return
	}
	records, index := maps.Clone(g.records), describeIndex(g.State)
	g.apply(c)
	if !maps.EqualFunc(records, g.records, func(a, b *Task) bool { return proto.Equal(a, b) }) || index != describeIndex(g.State) {
		g.rt.Fatalf("%v has changed the state the second time", c)
	}
}

// apply applies an entry to both states, and checks them.
func (g *graphs) apply(cmds ...*Command) []*Outcome {
	g.changes, g.replica.changes, g.replica.clock = nil, nil, g.clock
	got, want := g.replica.do(cmds...), g.do(cmds...)
	if !slices.EqualFunc(got, want, func(a, b *Outcome) bool { return proto.Equal(a, b) }) {
		g.rt.Fatalf("%v gave %v on the replica, want %v", cmds, got, want)
	}
	(&comparison{t: g.rt}).steps(g.changes)
	for _, c := range g.changes[0].Tasks {
		g.records[Key(c.New.Key)] = c.New
		if c.New.Reason == ReasonWorkerLost {
			g.harm(c.New)
		}
	}
	for key := range g.records {
		t, err := g.TaskByKey(key)
		if g.records[key] = t; err != nil {
			g.rt.Fatal(err)
		} else if t == nil {
			delete(g.records, key)
		}
	}
	for _, t := range g.tasks(Status_SUCCESS, Status_FAILURE, Status_REVOKED) {
		g.checkEnd(t)
	}
	g.checkIndex()
	return want
}

// checkEnd checks the outcome of a finished task.
func (g *graphs) checkEnd(t *Task) {
	if t.Status != Status_SUCCESS && !g.mayFail(t.ValueKey(), t.Error.GetType() == "ValueLost", map[Key]bool{}) {
		g.rt.Fatalf("%v has no reason to fail", t)
	}
	if t.Status != Status_SUCCESS || t.Graph.GetHeld() != nil || t.Graph.GetRemakes() != nil {
		return
	}
	value := strings.Trim(string(t.Result), `"`) + string(t.ResultBlob.GetDigest())
	if want := g.code[Key(t.Key)].local; want != "" && value != want {
		g.rt.Fatalf("%v has the result %s, want %s", t, value, want)
	}
	for _, v := range g.sources[value] {
		if other, ok := g.seen[v.task]; ok && other != v.value {
			g.rt.Fatalf("%v comes from version %s of task %s, but a stored result comes from %s", t, v.value, v.task, other)
		}
		g.seen[v.task] = v.value
	}
}

// mayFail reports whether a task or one of its ancestors was harmed. Random code also explains a lost value.
func (g *graphs) mayFail(key Key, isLost bool, visited map[Key]bool) bool {
	code := g.code[key]
	visited[key] = true
	return code.harmed || isLost && code.kind == "random" ||
		slices.ContainsFunc(code.inputs, func(input Key) bool { return !visited[input] && g.mayFail(input, isLost, visited) })
}

// checkIndex compares what the two states derive with each other, and with the records.
func (g *graphs) checkIndex() {
	if got, want := describeIndex(g.replica.State), describeIndex(g.State); got != want {
		g.rt.Fatalf("the replica has the index\n%s\nwant\n%s", got, want)
	}
	pinned, kept := g.pinned(), Usage{}
	for key, t := range g.records {
		if t.Status.Final() && !pinned[key] {
			kept.Count, kept.Bytes = kept.Count+1, kept.Bytes+storedBytes(t)
		}
	}
	if got := len(g.State.index.awaited); g.Kept() != kept || got != len(pinned) {
		g.rt.Fatalf("%+v is kept and %d ids are awaited, want %+v and %d", g.Kept(), got, kept, len(pinned))
	}
}

// describeIndex returns what a state derives from the records of graphs.
func describeIndex(s *State) string {
	lines := []string{fmt.Sprintln(s.Counts(), s.Kept(), s.finished.total.pinned.usage())}
	for _, id := range s.index.awaited {
		lines = append(lines, fmt.Sprintln(id.id, id.finished, id.failed, id.first != nil, id.keptBy, len(id.keeps)))
	}
	for key, w := range s.index.waiters {
		lines = append(lines, fmt.Sprintln(key, w.task.status, w.task.Order, w.task.dueMs, w.open, w.doomed))
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

// drain runs all tasks to their end.
func (g *graphs) drain() {
	for round := 0; g.Counts().Live > 0; round++ {
		due, ok := g.NextDue()
		if round > 1000 || (!ok || due > g.clock) && g.tasks(Status_PENDING, Status_STARTED) == nil {
			g.rt.Fatalf("these tasks do not end: %v", g.tasks(Status_SCHEDULED, Status_RETRY, Status_PENDING))
		}
		g.apply(tick(100))
		for _, t := range g.tasks(Status_PENDING) {
			g.assignTo(t, uint32(1+round%2))
		}
		for _, t := range g.tasks(Status_STARTED) {
			g.run(t, "finish")
		}
	}
	g.clock += awaitReaders.Milliseconds()
	g.apply(tick(1))
	g.sweep()
	if g.remove(purgeAll()); g.Counts() != (Counts{}) || len(g.stores[1])+len(g.stores[2]) > 0 {
		g.rt.Fatalf("%+v and the values %v are left", g.Counts(), g.stores)
	}
}
