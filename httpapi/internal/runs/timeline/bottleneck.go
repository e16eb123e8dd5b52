package timeline

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

const (
	// notable is the share of a run's time from which something other than computing is its bottleneck.
	notable = 0.25
	// shortTask is the length in seconds below which a task takes less time than its way through the cluster.
	shortTask = 0.005
	// A straggler takes at least stragglerFactor times as long as the median, and at least a second longer.
	stragglerFactor = 4
)

// costs divide the time of a run. Workers that run or wait at the same time share it, so all are seconds of the run.
type costs struct {
	wire.Phases         // Waiting is the time in which a task was ready, but its worker did nothing
	wasted      float64 // attempts that failed or were lost, and the pauses after them in which nothing ran
	idle        float64 // there were no tasks
	unknown     float64 // there were tasks, but none of the other costs
	uploading   float64 // the part of Transfer in which the program sent arguments
	tail        float64 // only stragglers ran

	bars          []*bar  // without the wasted ones, by the time that they have computed
	failures      []*bar  // the wasted ones
	atOnce        float64 // how many ran on average, while any did; rows do not tell, because tasks move among them
	active        float64 // for how long there were tasks
	queued        float64 // for how long a task was ready, but did not run
	longestImport float64
}

// covered returns the time that is in at least one of the intervals. It sorts them.
func covered(intervals []interval) (seconds float64) {
	slices.SortFunc(intervals, func(x, y interval) int { return cmp.Compare(x.start, y.start) })
	end := 0.0
	for _, x := range intervals {
		seconds, end = seconds+max(0, x.end-max(x.start, end)), max(end, x.end)
	}
	return seconds
}

func (x *bar) work() float64 {
	if x.running {
		return x.length()
	}
	return x.phases.Computing
}

func (b *Builder) costs() (c costs) {
	n := int(b.finished) + len(b.unplaced)
	running, leading, queued := make([]interval, 0, n), make([]interval, 0, n), make([]interval, 0, n)
	for _, row := range b.rows {
		for i := range row {
			x := &row[i]
			phases := x.phases
			phases.Waiting, phases.Environment = x.lead(0)
			if x.wasted {
				c.wasted, phases.Computing, c.failures = c.wasted+x.length(), 0, append(c.failures, x)
			} else {
				phases.Computing, c.bars = x.work(), append(c.bars, x)
			}
			c.Phases, c.longestImport = plus(c.Phases, phases), max(c.longestImport, phases.Importing)
			running = append(running, x.interval)
			leading = append(leading, interval{x.start - phases.Waiting - phases.Environment, x.end})
			queued = append(queued, interval{x.ready + x.phases.Environment, x.start})
		}
	}
	work, explained := c.Importing+c.Transfer+c.Computing+c.wasted, max(1e-9, covered(leading))
	c.atOnce = max(1, work/max(1e-9, covered(running)))
	sharers := max(1, (work+c.Waiting+c.Environment)/explained)
	for _, n := range []*float64{&c.Waiting, &c.Environment, &c.Importing, &c.Transfer, &c.Computing, &c.wasted} {
		*n /= sharers
	}
	slices.SortFunc(c.bars, func(x, y *bar) int { return cmp.Compare(x.work(), y.work()) })

	paused := covered(append(leading, b.pauses...)) - explained
	c.active, c.queued = covered(b.lives), covered(queued)
	c.wasted, c.unknown = c.wasted+paused, c.active-explained-paused
	c.idle = slices.MaxFunc(b.lives, func(x, y interval) int { return cmp.Compare(x.end, y.end) }).end - c.active
	if b.finished < b.run.Used.Tasks { // the oldest tasks are missing
		c.idle -= b.lives[0].start
	}
	explain := func(seconds float64) float64 {
		seconds = max(0, min(seconds, c.idle))
		c.idle -= seconds
		return seconds
	}
	c.Environment += explain(float64(b.run.Program.GetPreparingMs()) / 1e3)
	c.uploading = explain(float64(b.run.Program.GetUploadingMs()) / 1e3)
	c.Transfer += c.uploading
	// To prepare a pack, the first node imports it, and then each of the others does.
	imports := min(c.Environment, 2*c.longestImport)
	c.Environment, c.Importing = c.Environment-imports, c.Importing+imports

	median, longest, othersEnd, stragglers := c.median().work(), c.bars[len(c.bars)-1], 0.0, 0
	for _, x := range c.bars {
		if x.work() > max(stragglerFactor*median, median+1, longest.work()/stragglerFactor) {
			stragglers++
		} else {
			othersEnd = max(othersEnd, x.end)
		}
	}
	if stragglers > 0 && stragglers <= max(1, len(c.bars)/10) {
		c.tail = max(0, min(longest.end-othersEnd, longest.work()))
	}
	return c
}

func (c *costs) median() *bar { return c.bars[(len(c.bars)-1)/2] }

// longestChain returns how long the longest chain of tasks that wait for each other would take with CPUs to spare.
func (c *costs) longestChain() (longest float64) {
	if !slices.ContainsFunc(c.bars, func(x *bar) bool { return len(x.after) > 0 }) {
		return 0
	}
	type chain struct{ seconds, end float64 }
	chains := make(map[string]chain, len(c.bars)) // by the id of the last task
	byEnd := func(x, y *bar) int { return cmp.Or(cmp.Compare(x.life.end, y.life.end), byStart(*x, *y)) }
	for _, x := range slices.SortedFunc(slices.Values(c.bars), byEnd) {
		before := chain{end: x.life.start}
		for _, id := range x.after {
			before = chain{max(before.seconds, chains[id].seconds), max(before.end, chains[id].end)}
		}
		seconds := before.seconds + x.life.end - before.end - max(0, x.start-x.ready)
		if chains[x.id()] = (chain{seconds, x.life.end}); len(x.after) > 0 {
			longest = max(longest, seconds)
		}
	}
	return longest
}

// bottleneck returns the largest cost that can be avoided, or else why the computing took so long. It returns nil if
// the records prove no cause.
func (b *Builder) bottleneck() *wire.Bottleneck {
	if b.finished == 0 {
		return nil
	}
	c := b.costs()
	say := func(cause, format string, args ...any) *wire.Bottleneck {
		return &wire.Bottleneck{Cause: cause, Text: fmt.Sprintf(format, args...)}
	}
	share := func(seconds float64) string {
		return fmt.Sprintf("%s of the run's %s", duration(min(seconds, b.seconds)), duration(b.seconds))
	}
	median, longest := c.median(), c.bars[len(c.bars)-1]
	worst := max(c.Environment, c.Importing, c.Transfer, c.tail, c.wasted, c.Waiting, c.idle, c.unknown)
	chain := c.longestChain()
	isChain := chain > max(c.queued, (c.active-c.Environment)/2)
	isShort := median.length() < shortTask && len(c.bars) >= 100
	switch {
	case isShort && (worst < notable*b.seconds || worst == max(c.Waiting, c.idle, c.unknown, c.Transfer)):
		return say("short_calls", "Most tasks take only %s, less than their way through the cluster: "+
			"give each more work, with chunksize or a list of items.", duration(median.length()))
	case worst <= notable*b.seconds, worst == c.unknown, worst == c.Waiting && isChain:
	case worst == c.wasted && len(c.failures) > 0:
		found := say("retries", "Attempts that failed or were lost, and the pauses after them, took %s: "+
			"look at the errors of these attempts.", share(worst))
		found.Task = slices.MaxFunc(c.failures, func(x, y *bar) int { return cmp.Compare(x.length(), y.length()) }).id()
		return found
	case worst == c.Environment:
		return say("environment", "Preparing the code and its packages took %s: "+
			"nodes keep them, so the next run with the same dependencies starts sooner.", share(worst))
	case worst == c.Importing:
		return say("importing", "Starting workers and importing modules took %s: import less, or send more calls "+
			"through the same Executor or Pool, because each of its workers imports only once.", share(worst))
	case worst == c.Transfer:
		what := "Moving large arguments and results"
		if c.uploading > worst/2 {
			what = "Uploading large arguments"
		}
		return say("transfer", "%s took %s: pass shared data once, as the same object or a pytasks.File, "+
			"and return less.", what, share(worst))
	case worst == c.tail:
		found := say("straggler", "One straggler has run for %s where most tasks take %s, and has held the run up "+
			"for %s: send long calls first, split them, or set a timeout.",
			duration(longest.work()), duration(median.work()), duration(worst))
		found.Task = longest.id()
		return found
	case worst == c.Waiting:
		return say("cpus", "Calls waited %s for CPUs that other tasks used, or for a limit: "+
			"add nodes, or raise the option priority.", share(worst))
	case worst == c.idle:
		return say("program", "For %s, the cluster had no calls of the program: "+
			"send more at once, for example with one map instead of a loop.", share(worst))
	}
	switch room := b.reserved.room(b.nodes); {
	case isChain:
		return say("inputs", "The longest chain of calls that wait for each other took %s, and more nodes would not "+
			"shorten it: make its calls faster, or let fewer of them depend on each other.", share(chain))
	case c.Computing < worst:
		return nil
	case len(c.bars) <= len(b.rows) && c.atOnce > float64(len(c.bars))/2:
		return say("computing", "All calls ran at once, so more nodes would not help: "+
			"split them, or give them more with the option cpu.")
	case c.atOnce < 0.6*float64(room):
		return say("limited", "On average, only %.0f ran at once although the cluster has room for %d: "+
			"raise max_workers, n_jobs or the limit, or send more calls at once.", c.atOnce, room)
	case c.queued < notable*c.active:
		return nil
	case b.reserved.needs.MilliGPUs() > 0:
		return say("cpus", "Too few GPUs, or CPUs beside them: calls waited while all workers computed for %s, so add "+
			"nodes, or let more calls share a card with a lower gpu.", share(c.Computing))
	case b.reserved.wastesCPU():
		return say("cpus", "Calls waited for CPUs that were reserved but mostly unused: lower the option cpu.")
	}
	return say("cpus", "Too few CPUs: calls waited while all workers computed for %s, so add nodes.",
		share(c.Computing))
}

// reserved compares what finished tasks have reserved with what they have used. It leaves out those that share
// their resources, and those for which no figures are known.
type reserved struct {
	needs            fsm.Amounts // of the newest task
	where            string
	size             int     // how many such tasks share their resources
	busy, cpu, spent float64 // the time on workers, that time multiplied by the CPUs, and the CPU time
	memory, peak     int64   // the highest, of the tasks that reserve some
}

func (r *reserved) add(t *fsm.Task) {
	needs, u := t.Resources.Needs(), t.Usage
	if r.size == 0 {
		r.needs, r.where, r.size = needs, strings.Clone(t.Where), max(1, int(t.Resources.GetConcurrency()))
	}
	if t.Resources.GetConcurrency() > 1 || u.CpuUs == 0 {
		return
	}
	busy := float64(u.BusyUs()) / 1e6
	cpu, spent := busy*float64(needs.CPU)/1000, float64(u.CpuUs)/1e6
	if u.Crowded && spent > busy/50 { // it may have waited for a CPU all the time
		spent = max(spent, min(cpu, busy))
	}
	r.busy, r.cpu, r.spent = r.busy+busy, r.cpu+cpu, r.spent+spent
	if needs.Memory > 0 && u.Memory > 0 {
		r.memory, r.peak = max(r.memory, needs.Memory), max(r.peak, u.Memory)
	}
}

// room returns how many of the tasks fit on the nodes at once.
func (r *reserved) room(nodes []*fsm.Node) (tasks int) {
	where, _ := fsm.ParseWhere(r.where)
	for _, n := range nodes {
		has, labels := n.Capacity(), n.AllLabels()
		fit := has.CPU / max(1, r.needs.CPU)
		if r.needs.Memory > 0 {
			fit = min(fit, has.Memory/r.needs.Memory)
		}
		if r.needs.GPUs > 0 {
			fit = min(fit, has.GPUs/r.needs.GPUs)
		} else if r.needs.GPUShare > 0 {
			fit = min(fit, has.GPUs*(1000/r.needs.GPUShare))
		}
		for key, value := range where {
			if labels[key] != value {
				fit = 0
			}
		}
		if n.AcceptsTasks() {
			tasks += int(fit) * r.size
		}
	}
	return tasks
}

// farMore is the factor from which a reservation is worth a note.
const farMore = 4

// wastesCPU is false for tasks that reserve little, and for those with a GPU, of which no more would fit anyway.
func (r *reserved) wastesCPU() bool {
	return max(r.cpu, r.busy) > 10 && r.cpu > farMore*r.spent && r.cpu > 0.15*r.busy && r.needs.MilliGPUs() == 0
}

func (r *reserved) notes() []string {
	notes := []string{}
	if r.wastesCPU() {
		notes = append(notes, fmt.Sprintf("Its tasks reserve cpu=%.3g but use %.2f on average: with cpu=%g, more would run "+
			"at once.", r.cpu/r.busy, r.spent/r.busy, math.Ceil(r.spent/r.busy*15)/10))
	}
	if r.memory > farMore*r.peak && r.memory-r.peak > 256<<20 {
		notes = append(notes, fmt.Sprintf("Its tasks reserve %d MiB of memory but use at most %d MiB: "+
			"with a lower memory, more would fit on a node.", r.memory>>20, r.peak>>20))
	}
	return notes
}

// duration formats seconds for a sentence.
func duration(seconds float64) string {
	switch {
	case seconds < 0.001:
		return fmt.Sprintf("%.0f µs", seconds*1e6)
	case seconds < 0.01:
		return fmt.Sprintf("%.1f ms", seconds*1000)
	case seconds < 1:
		return fmt.Sprintf("%.0f ms", seconds*1000)
	case seconds < 100:
		return fmt.Sprintf("%.1f s", seconds)
	case seconds < 6000:
		return fmt.Sprintf("%.1f min", seconds/60)
	}
	return fmt.Sprintf("%.1f h", seconds/3600)
}
