// Package explanations says why a task waits, in words for its owner. It does no I/O: the state and what the
// leader knows go in, and an fsm.Explanation comes out.
package explanations

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
)

// State is the part of fsm.State that explanations read.
type State interface {
	Node(number uint32) *fsm.Node
	Workflow(id string) (*fsm.Workflow, error)
	CurrentAttempt(k fsm.Key) (fsm.Assignment, fsm.Status, bool)
	PendingLines(queue fsm.QueueKey) []*fsm.Line
	VisitPending(line *fsm.Line, after uint64, visit func(fsm.PendingTask) bool)
	LimitsOf(k fsm.Key) []fsm.LimitUse
	ExplainAfter(t *fsm.Task) *fsm.Explanation
	EqualTask(t *fsm.Task) (*fsm.Task, error)
}

// Leader is what the leader knows at one moment. All fields are required.
type Leader struct {
	State  State
	NowMs  int64 // the cluster's time
	Paused bool  // no task starts, because results flood the disk
	// Fits returns the queue of a pending task, and how each node suits it.
	Fits func(*fsm.Task) (fsm.QueueKey, []placement.Fit)
	// Silence returns for how long the node of a started task has not answered, 0 if it does, and the lease.
	Silence func(*fsm.Task) (silence, lease time.Duration)
	// GivesWay reports whether a started task may be paused for other people.
	GivesWay func(*fsm.Task) bool
	// Pinned says what keeps a step from creating parts, "" if nothing does, and which workflow may create them.
	Pinned func(step *fsm.Task) (reason string, newest fsm.Key)
	// WhyWaits says what a step waits for.
	WhyWaits func(step *fsm.Task) string
}

// Explain says why a task has not started yet, or is held up on its node. It returns nil for other tasks.
func (l *Leader) Explain(task *fsm.Task) *fsm.Explanation {
	e := l.explainWait(task)
	if ends := task.EndsAt(); e != nil && ends != 0 {
		end := "; its deadline is in "
		if ends != task.Deadline.GetTimerMs() {
			end = "; expires in "
		}
		e.Reason += end + l.until(ends)
	}
	return e
}

// until says how long it is until a time of the cluster.
func (l *Leader) until(ms int64) string {
	return formatDuration(time.Duration(max(0, ms-l.NowMs)) * time.Millisecond)
}

func (l *Leader) explainWait(task *fsm.Task) *fsm.Explanation {
	if l.wantsParts(task) {
		if reason, newest := l.Pinned(task); reason != "" {
			return &fsm.Explanation{
				Reason: "waits with its parts: its owner's " + reason,
				Advice: "Only the newest of them, " + newest.String() +
					", creates parts. Wait until it has ended, or cancel it.",
			}
		}
	}
	switch task.Status {
	case fsm.Status_SCHEDULED, fsm.Status_RETRY:
		if task.Cache.GetWaiting() {
			return l.explainEqual(task)
		}
		if task.WaitsForSteps() {
			return &fsm.Explanation{Reason: l.WhyWaits(task)}
		}
		return l.explainDelayed(task)
	case fsm.Status_PENDING:
		if l.Paused {
			return &fsm.Explanation{Reason: "waits for a few seconds, until recent results have made room on the disk"}
		}
		return l.explainPending(task)
	case fsm.Status_STARTED:
		if e := l.explainSilence(task); e != nil || !l.GivesWay(task) {
			return e
		}
		name := l.State.Node(task.NodeBoot.GetNode()).GetName()
		return &fsm.Explanation{Reason: "is slowed down or paused, because other people use the machine of node " + name}
	}
	return nil
}

// wantsParts reports whether it is the turn of a step, and it has parts left to create.
func (l *Leader) wantsParts(task *fsm.Task) bool {
	if !task.WaitsForSteps() {
		return !task.Status.Final() && task.Parts.GetCreated() < task.Parts.GetTotal()
	}
	w, err := l.State.Workflow(fsm.Key(task.Step.Workflow).String())
	if err != nil || int(task.Step.Step) >= len(w.Steps) {
		return false
	}
	step := w.Steps[task.Step.Step]
	return step.Each != nil && !slices.ContainsFunc(step.After, func(i uint32) bool {
		_, _, isUnfinished := l.State.CurrentAttempt(fsm.Key(w.Steps[i].Task))
		return isUnfinished
	})
}

// explainSilence says how long a started task stays on its node, nil if the node answers.
func (l *Leader) explainSilence(task *fsm.Task) *fsm.Explanation {
	silence, lease := l.Silence(task)
	if silence == 0 {
		return nil
	}
	name := l.State.Node(task.NodeBoot.GetNode()).GetName()
	e := &fsm.Explanation{Reason: fmt.Sprintf(
		"node %s has not answered for %s, but may still run it; the attempt counts as lost in %s",
		name, formatDuration(silence), formatDuration(lease-silence))}
	if task.Lease() > fsm.MinLease {
		e.Advice = "If the machine is gone for good, `pytasks node rm --force " + name + "` ends the wait."
	}
	return e
}

// explainDelayed explains a task that waits for other tasks or for a time.
func (l *Leader) explainDelayed(task *fsm.Task) *fsm.Explanation {
	if e := l.State.ExplainAfter(task); e != nil {
		return e
	}
	left := l.until(task.DueMs + task.ClockOffsetMs)
	past := task.PastAttempts
	switch {
	case task.Status != fsm.Status_RETRY:
		return &fsm.Explanation{Reason: "starts in " + left}
	case len(past) > 0 && past[len(past)-1].Reason == fsm.ReasonAgain:
		return &fsm.Explanation{Reason: "runs again in " + left}
	}
	return &fsm.Explanation{Reason: fmt.Sprintf("attempt %d failed; the next one starts in %s", task.Attempts(), left)}
}

// explainEqual explains a task that waits for the result of an equal one.
func (l *Leader) explainEqual(task *fsm.Task) *fsm.Explanation {
	equal, _ := l.State.EqualTask(task) // without it, the explanation is only less exact
	if equal == nil || equal.Status == fsm.Status_STARTED {
		return &fsm.Explanation{Reason: "an equal task is running; this one gets its result"}
	}
	e := l.explainWait(equal)
	e.Reason = "gets the result of the equal task " + equal.ID() + ", which waits: " + e.Reason
	return e
}

// explainLimits says which limit holds a task back, nil if none does.
func (l *Leader) explainLimits(limits []fsm.LimitUse) *fsm.Explanation {
	for _, u := range limits {
		if u.Free > 0 {
			continue
		}
		tasks := "tasks with the key " + u.Key
		switch {
		case u.Type == "*":
			tasks = "tasks"
		case u.Type != "":
			tasks = "tasks of " + strings.TrimSuffix(u.Type, ".*")
		}
		switch {
		case u.Paused:
			return &fsm.Explanation{
				Reason: tasks + " are paused",
				Advice: "To start them again, use `pytasks limit resume " + quoteType(u.Type) + "`.",
			}
		case u.OpensMs > 0 && (u.Limit == 0 || u.Running < int(u.Limit)):
			return &fsm.Explanation{Reason: fmt.Sprintf(
				"waits for its turn: at most %s %s start, and the next one can in %s",
				u.Rate.Text(), tasks, l.until(u.OpensMs))}
		}
		return &fsm.Explanation{Reason: fmt.Sprintf(
			"waits for its turn: %d of %d %s are running", u.Running, u.Limit, tasks)}
	}
	return nil
}

// quoteType quotes a task type for a shell if it has a *.
func quoteType(taskType string) string {
	if strings.Contains(taskType, "*") {
		return "'" + taskType + "'"
	}
	return taskType
}

func (l *Leader) explainPending(task *fsm.Task) *fsm.Explanation {
	queue, nodes := l.Fits(task)
	e := explain(nodes, queue, task)
	if limited := l.explainLimits(l.State.LimitsOf(fsm.Key(task.Key))); limited != nil && e.Advice == "" {
		e = limited
	} else if before := l.waitingBefore(task, queue); before != "" && e.Advice == "" && task.Limit == nil {
		// Lines show only the first task of each limit key, so they cannot count for the others.
		e.Reason += "; " + before + " before it"
	}
	for _, n := range nodes {
		e.Nodes = append(e.Nodes, &fsm.NodeReason{Node: n.Record.Name, Reason: obstacle(n, queue, task)})
	}
	return e
}

// maxCountedBefore is the number of tasks in a line at which waitingBefore stops counting.
const maxCountedBefore = 1000

// waitingBefore says how many tasks of the same queue start before a task, "" if there are none.
// Users take turns, so each other user has at most one more task before it than its owner.
func (l *Leader) waitingBefore(task *fsm.Task, queue fsm.QueueKey) string {
	higher, others, own := 0, map[string]int{}, 0
	for _, line := range l.State.PendingLines(queue) {
		if uint32(line.Priority) < task.Priority {
			continue
		}
		count := 0
		l.State.VisitPending(line, 0, func(p fsm.PendingTask) bool {
			if line.Owner == task.Owner && uint32(line.Priority) == task.Priority && p.Order >= task.Order {
				return false
			}
			count++
			return count <= maxCountedBefore
		})
		switch {
		case uint32(line.Priority) > task.Priority:
			higher += count
		case line.Owner == task.Owner:
			own += count
		default:
			others[line.Owner] += count
		}
	}
	count := higher + own
	for _, n := range others {
		count += min(n, own+1)
	}
	switch {
	case count == 0:
		return ""
	case count == 1:
		return "1 task waits"
	case count > maxCountedBefore:
		return fmt.Sprintf("more than %d tasks wait", maxCountedBefore)
	}
	return fmt.Sprintf("%d tasks wait", count)
}

// explain says why no node runs a pending task yet.
func explain(nodes []placement.Fit, queue fsm.QueueKey, task *fsm.Task) *fsm.Explanation {
	var records []*fsm.Node
	var withPack, able []placement.Fit // of the nodes that are large enough
	avoided := ""
	for _, n := range nodes {
		if records = append(records, n.Record); n.Record.Down || !n.CanRun {
			continue
		}
		withPack = append(withPack, n)
		if n.IsAvoided && (avoided == "" || n.IsSick) {
			avoided = "; node " + n.Record.Name + " " + obstacle(n, queue, task)
		} else if n.Alive && n.HasTime && !n.IsAvoided {
			able = append(able, n)
		}
	}
	if reason := WhyNoNode(records, queue.Where, queue.Needs); reason != "" {
		return &fsm.Explanation{Reason: reason, Advice: adviceForMissing(records, queue.Where)}
	}
	if able != nil {
		e := explainBusy(able, queue)
		e.Reason += avoided
		return e
	}
	if withPack == nil && !slices.ContainsFunc(nodes, func(n placement.Fit) bool {
		return !n.Record.Down && placement.HasLabels(n.Labels, queue.Where) && queue.Needs.FitsIn(n.Capacity) &&
			invitedFor(n.Record, queue, task) == ""
	}) {
		return &fsm.Explanation{
			Reason: "the nodes that could run it were invited only for other users or packs",
			Advice: "Add a node that may run it: `pytasks invite --temporary`.",
		}
	}
	if withPack == nil {
		pack, _, _ := strings.Cut(queue.Pack, "@")
		return &fsm.Explanation{
			Reason: "no node that could run it has the pack " + queue.Pack + " yet",
			Advice: "`pytasks pack show " + pack + "` says what each node does about it.",
		}
	}
	n := withPack[max(0, slices.IndexFunc(withPack, func(n placement.Fit) bool { return n.Alive }))]
	e := &fsm.Explanation{Reason: "node " + n.Record.Name + " could run it, but " + obstacle(n, queue, task)}
	if n.IsAvoided {
		e.Reason += "; it waits for a node that prepares the pack"
	} else if n.Alive {
		e.Advice = "Give the task a shorter timeout, or start a node with a longer --time-limit."
	} else if n.Unreachable {
		e.Advice = "`pytasks cluster status` says why. A node that joins with `pytasks invite --temporary` needs no open port."
	} else if n.Record.Drain != nil {
		e.Advice = "To give it tasks again, use `pytasks node resume " + n.Record.Name + "`."
	}
	return e
}

// explainBusy says what must end before a task can start on one of the nodes that can run it.
func explainBusy(able []placement.Fit, queue fsm.QueueKey) *fsm.Explanation {
	enough, running := 0, 0 // tasks that leave enough room when they end, and all tasks
	for _, n := range able {
		if n.HasRoom {
			return &fsm.Explanation{Reason: "starts in a moment"}
		}
		enough, running = enough+n.Enough, running+n.Running
	}
	if i := slices.IndexFunc(able, func(n placement.Fit) bool { return waitsForOthers(n, queue) }); i >= 0 {
		return &fsm.Explanation{Reason: fmt.Sprintf("needs %s, but other people use %s of node %s, which leaves %s free",
			formatNeeds(queue.Needs), usedByOthers(able[i], queue), able[i].Record.Name, formatLack(queue.Needs, able[i].Free))}
	}
	if !slices.ContainsFunc(able, func(n placement.Fit) bool { return n.CanFree }) {
		return &fsm.Explanation{
			Reason: fmt.Sprintf(
				"needs %s, but running tasks keep too much while they wait for other tasks", formatNeeds(queue.Needs)),
			Advice: "If they wait for this task, cancel some of them, and let them ask for less.",
		}
	}
	for _, n := range able {
		if n.IsReserved {
			return &fsm.Explanation{Reason: fmt.Sprintf(
				"starts on node %s, which is reserved for it, when enough of the %s there have ended",
				n.Record.Name, plural(strconv.Itoa(n.Running), "task"))}
		}
		if n.Yields {
			return &fsm.Explanation{
				Reason: "starts on node " + n.Record.Name + " when the calls that share a process there have ended",
			}
		}
	}
	switch {
	case running == 0: // the attempts that have the room are still starting or stopping
		return &fsm.Explanation{Reason: "needs " + formatNeeds(queue.Needs) + ": starts when a node has room"}
	case enough == 1:
		return &fsm.Explanation{Reason: "starts when a running task ends"}
	case enough > 1:
		return &fsm.Explanation{Reason: fmt.Sprintf("starts when one of %d running tasks ends", enough)}
	}
	return &fsm.Explanation{Reason: fmt.Sprintf(
		"needs %s: starts when enough of %d running tasks have ended", formatNeeds(queue.Needs), running)}
}

// waitsForOthers reports whether a node would have room for a task without the other people on its machine, or will
// have none while they stay.
func waitsForOthers(n placement.Fit, queue fsm.QueueKey) bool {
	return !queue.Needs.FitsIn(n.Free) && (queue.Needs.FitsIn(n.Free.Plus(n.Taken)) || !queue.Needs.FitsIn(n.Offered()))
}

// usedByOthers names what a task waits for if waitsForOthers is true.
func usedByOthers(n placement.Fit, queue fsm.QueueKey) string {
	if n.Taken.GPUs > 0 && queue.Needs.MilliGPUs() > max(0, n.Free.MilliGPUs()) {
		return plural(strconv.FormatInt(n.Taken.GPUs, 10), "GPU")
	}
	return "the machine"
}

// obstacle says why a node does not run a task.
func obstacle(n placement.Fit, queue fsm.QueueKey, task *fsm.Task) string {
	switch {
	case n.Record.Down:
		return "is down"
	case !placement.HasLabels(n.Labels, queue.Where):
		return "does not have " + andList(missingLabels(n.Labels, queue.Where))
	case !queue.Needs.FitsIn(n.Capacity):
		return "has " + formatLack(queue.Needs, n.Capacity)
	case invitedFor(n.Record, queue, task) != "":
		return "was invited only for " + invitedFor(n.Record, queue, task)
	case !n.Packs[queue.Pack]:
		return "does not have the pack yet"
	case n.Record.Drain != nil:
		return "is draining"
	case n.Record.Draining:
		return "is shutting down"
	case n.Unreachable:
		return "gets no tasks, because other nodes cannot connect to it"
	case !n.Alive:
		return "does not answer"
	case !n.HasTime:
		return "stops tasks for its time limit in " + formatDuration(n.TimeLeft) +
			", too soon for the task's timeout of " + (time.Duration(task.TimeoutMs) * time.Millisecond).String()
	case n.IsAvoided && n.IsSick:
		return "has failed such tasks several times in a row, and gets only probes"
	case n.IsAvoided:
		return "has failed its last attempt"
	case n.HasRoom:
		return "has room"
	case waitsForOthers(n, queue):
		return "has " + formatLack(queue.Needs, n.Free) + " free, because other people use its machine"
	case queue.Needs.FitsIn(n.Free) || n.HasSeat:
		return "is reserved for a task that has waited longer"
	}
	return "has " + formatLack(queue.Needs, n.Free) + " free"
}

// invitedFor names the limit of a node's invitation that excludes a task, "" if there is none.
func invitedFor(n *fsm.Node, queue fsm.QueueKey, task *fsm.Task) string {
	if users := n.Invited.GetUsers(); len(users) > 0 && !slices.Contains(users, task.Owner) {
		return "the tasks of " + andList(users)
	}
	if !placement.MayHavePack(n, queue.Pack) {
		return "the tasks in " + andList(n.Invited.Packs)
	}
	return ""
}

// WhyNoNode says why no live node could run a task, even if it had nothing else to do. It returns ""
// if one could.
func WhyNoNode(nodes []*fsm.Node, where string, needs fsm.Amounts) string {
	live := slices.DeleteFunc(slices.Clone(nodes), func(n *fsm.Node) bool { // with the labels
		return n.Down || n.Gone || where != "" && !placement.HasLabels(n.AllLabels(), where)
	})
	if len(live) == 0 {
		return "no live node has " + andList(strings.Split(where, ","))
	}
	if slices.ContainsFunc(live, func(n *fsm.Node) bool { return needs.FitsIn(n.Capacity()) }) {
		return ""
	}
	among := ""
	if where != "" {
		among = " with " + andList(strings.Split(where, ","))
	}
	for _, r := range resourceKinds() {
		largest := slices.MaxFunc(live, func(a, b *fsm.Node) int {
			return int(r.of(a.Capacity()) - r.of(b.Capacity()))
		})
		has := r.of(largest.Capacity())
		switch {
		case r.of(needs) <= has:
		case has == 0:
			return fmt.Sprintf("needs %s, and no live node%s has any", r.format(r.of(needs)), among)
		default:
			return fmt.Sprintf("needs %s; the largest node%s, %s, has %s",
				r.format(r.of(needs)), among, largest.Name, strings.TrimSuffix(r.format(has), " of memory"))
		}
	}
	return fmt.Sprintf("needs %s, and no live node%s has all of that", formatNeeds(needs), among)
}

// adviceForMissing says what to do if no live node could run a task.
func adviceForMissing(nodes []*fsm.Node, where string) string {
	for _, n := range nodes {
		if !n.Down && (where == "" || placement.HasLabels(n.AllLabels(), where)) {
			return "Ask for less, or start a larger node."
		}
	}
	labels := strings.ReplaceAll(where, ",", " ")
	return "Start a node with these labels, or set them: `pytasks node label NODE " + labels + "`."
}

// resourceKind is one of the resources in Amounts.
type resourceKind struct {
	name   string
	of     func(fsm.Amounts) int64
	format func(int64) string
}

func resourceKinds() []resourceKind {
	return []resourceKind{
		{"GPUs", fsm.Amounts.MilliGPUs, func(n int64) string {
			return plural(strconv.FormatFloat(float64(n)/1000, 'f', -1, 64), "GPU")
		}},
		{"memory", func(a fsm.Amounts) int64 { return a.Memory }, func(n int64) string {
			return fsm.FormatMemory(n) + " of memory"
		}},
		{"CPUs", func(a fsm.Amounts) int64 { return a.CPU }, func(n int64) string {
			return plural(strconv.FormatFloat(float64(n)/1000, 'f', -1, 64), "CPU")
		}},
	}
}

func plural(number, unit string) string {
	if number == "1" {
		return "1 " + unit
	}
	return number + " " + unit + "s"
}

// formatNeeds lists everything that a task needs.
func formatNeeds(needs fsm.Amounts) string {
	var parts []string
	for _, r := range resourceKinds() {
		if n := r.of(needs); n > 0 {
			parts = append(parts, r.format(n))
		}
	}
	return andList(parts)
}

// formatLack lists the resources that a node has too little of, with what it has: "no GPUs", "only
// 8 GB of memory".
func formatLack(needs, has fsm.Amounts) string {
	var parts []string
	for _, r := range resourceKinds() {
		switch {
		case r.of(needs) == 0 || r.of(needs) <= r.of(has):
		case r.of(has) <= 0:
			parts = append(parts, "no "+r.name)
		default:
			parts = append(parts, "only "+r.format(r.of(has)))
		}
	}
	return andList(parts)
}

func missingLabels(labels map[string]string, where string) []string {
	has := func(label string) bool { return placement.HasLabels(labels, label) }
	return slices.DeleteFunc(strings.Split(where, ","), has)
}

// andList joins texts: "a", "a and b", "a, b and c".
func andList(texts []string) string {
	if len(texts) < 2 {
		return strings.Join(texts, "")
	}
	last := len(texts) - 1
	return strings.Join(texts[:last], ", ") + " and " + texts[last]
}

func formatDuration(d time.Duration) string {
	if d < time.Second {
		return "less than a second"
	}
	return d.Round(time.Second).String()
}
