package scheduler

import (
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"pytasks/fsm"
	"pytasks/scheduler/internal/placement"
)

// metrics are the leader's metrics. Followers do not change them, so that a sum over all nodes
// counts everything once.
type metrics struct {
	// Only the goroutine that applies the log uses these two.
	types    map[string]*typeMetrics // by task type
	declared map[string]bool         // the types that have series even without tasks

	enqueued *prometheus.CounterVec // type
	finished *prometheus.CounterVec // type, status
	cached   *prometheus.CounterVec // type
	retries  *prometheus.CounterVec // type
	requeued *prometheus.CounterVec // reason
	wait     *prometheus.HistogramVec
	run      *prometheus.HistogramVec
	total    *prometheus.HistogramVec
	stale    prometheus.Counter

	users  map[string]*userMetrics // only Observe uses it
	cpu    *prometheus.CounterVec  // user
	gpu    *prometheus.CounterVec  // user
	phases *prometheus.CounterVec  // user, phase
	memory *prometheus.HistogramVec

	workflowsStarted  prometheus.Counter
	workflowsFinished *prometheus.CounterVec // status

	refused prometheus.Counter
	commit  prometheus.Observer
	ticks   *prometheus.CounterVec // outcome
	late    prometheus.Observer
	batch   prometheus.Observer
}

func newMetrics(r prometheus.Registerer) *metrics {
	register := promauto.With(r)
	seconds := prometheus.ExponentialBuckets(0.001, 4, 9) // 1 ms to 65 s
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return register.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help + " Counted by the leader."}, labels)
	}
	hist := func(name, help string, buckets []float64, labels ...string) *prometheus.HistogramVec {
		opts := prometheus.HistogramOpts{Name: name, Help: help + " Observed by the leader.", Buckets: buckets}
		return register.NewHistogramVec(opts, labels)
	}
	m := &metrics{
		types:    map[string]*typeMetrics{},
		enqueued: counter("pytasks_tasks_enqueued_total", "Tasks queued.", "type"),
		finished: counter("pytasks_tasks_finished_total", "Tasks finished.", "type", "status"),
		cached: counter("pytasks_tasks_cached_total",
			"Tasks that did not run because an equal one had a result.", "type"),
		retries: counter("pytasks_task_retries_total", "Attempts that failed and are tried again.", "type"),
		requeued: counter("pytasks_task_requeues_total",
			"Attempts handed back or lost, whose tasks were queued again.", "reason"),
		ticks: counter("pytasks_schedule_ticks_total",
			"Times at which a schedule was due, by outcome: a task was queued, the cluster was down and missed it, "+
				"it would overlap with an unfinished task, or there was an error.", "outcome"),
		late: hist("pytasks_schedule_late_seconds",
			"Time from when a schedule was due to when its task was queued.", seconds).WithLabelValues(),
		wait: hist("pytasks_task_wait_seconds",
			"Time from when a task was queued, or due, to its first assignment.", seconds, "type"),
		run: hist("pytasks_task_run_seconds", "Time that the last attempt of a finished task ran.", seconds, "type"),
		total: hist("pytasks_task_total_seconds",
			"Time from when a task was queued to when it finished.", seconds, "type"),
		stale: counter("pytasks_stale_results_total",
			"Results refused because another attempt had taken over, or the task was finished.").WithLabelValues(),
		refused: counter("pytasks_tasks_refused_total",
			"Tasks refused because the queue was full, or a voter short of disk space.").WithLabelValues(),
		commit: hist("pytasks_entry_commit_seconds", "Time to replicate one log entry to a majority and apply it.",
			prometheus.ExponentialBuckets(0.0005, 2, 14)).WithLabelValues(),
		batch: hist("pytasks_entry_commands", "Commands in one log entry.",
			prometheus.ExponentialBuckets(1, 2, 11)).WithLabelValues(),

		users: map[string]*userMetrics{},
		cpu:   counter("pytasks_task_cpu_seconds_total", "CPU time of the last attempts of finished tasks.", "user"),
		gpu: counter("pytasks_task_gpu_seconds_total",
			"Time of the last attempts of finished tasks, multiplied by their option gpu.", "user"),
		phases: counter("pytasks_task_phase_seconds_total",
			"Time of finished tasks by phase: waiting, environment, importing, transfer or computing.", "user", "phase"),
		memory: hist("pytasks_task_peak_memory_bytes", "Peak memory of the last attempts of finished tasks.",
			prometheus.ExponentialBuckets(16<<20, 4, 7), "user"),

		workflowsStarted:  counter("pytasks_workflows_started_total", "Workflows started, or run again.").WithLabelValues(),
		workflowsFinished: counter("pytasks_workflows_finished_total", "Workflows finished.", "status"),
	}
	for status := fsm.Status_SUCCESS; status <= fsm.Status_REVOKED; status++ {
		m.workflowsFinished.WithLabelValues(status.String())
	}
	for _, reason := range requeueReasons() {
		m.requeued.WithLabelValues(reason)
	}
	for _, outcome := range []string{"queued", fsm.ReasonMissed, fsm.ReasonOverlap, fsm.ReasonError} {
		m.ticks.WithLabelValues(outcome)
	}
	return m
}

// typeMetrics are the metrics of one task type. Without them, each change of a task would look up
// its type in several vectors.
type typeMetrics struct {
	enqueued, retries, cached prometheus.Counter

	finished         [fsm.Status_REVOKED + 1]prometheus.Counter // final statuses only
	wait, run, total prometheus.Observer

	removable bool // its pack can be removed, because it is not compiled into the nodes
}

// maxTypes limits the task types with their own time series, about 50 for each type. It applies to
// the declared types, and separately to those that get series with their first task, so that neither
// kind can crowd out the other. All further types share the series of otherType.
const (
	maxTypes  = 500
	otherType = "other"
)

// forType returns the metrics of a task type. removable is as in typeMetrics.
func (m *metrics) forType(taskType string, removable bool) *typeMetrics {
	t := m.types[taskType]
	if t == nil && len(m.types)-len(m.declared) >= maxTypes {
		taskType, t = otherType, m.types[otherType]
	}
	if t == nil {
		t = m.addType(taskType)
	}
	t.removable = removable
	return t
}

// addType creates the series of a task type, at 0.
func (m *metrics) addType(taskType string) *typeMetrics {
	t := &typeMetrics{
		enqueued: m.enqueued.WithLabelValues(taskType), retries: m.retries.WithLabelValues(taskType),
		cached: m.cached.WithLabelValues(taskType),
		wait:   m.wait.WithLabelValues(taskType), run: m.run.WithLabelValues(taskType),
		total: m.total.WithLabelValues(taskType),
	}
	for s := fsm.Status_SUCCESS; s <= fsm.Status_REVOKED; s++ {
		t.finished[s] = m.finished.WithLabelValues(taskType, s.String())
	}
	m.types[strings.Clone(taskType)] = t
	return t
}

// deleteType deletes the series of a task type.
func (m *metrics) deleteType(taskType string) {
	delete(m.types, taskType)
	for _, vec := range []interface{ DeletePartialMatch(prometheus.Labels) int }{
		m.enqueued, m.finished, m.cached, m.retries, m.wait, m.run, m.total,
	} {
		vec.DeletePartialMatch(prometheus.Labels{"type": taskType})
	}
}

// DeclareTypes gives the first 500 of these task types their series before they have tasks, and
// deletes the series of types that only the previous call named. Prometheus counts only increases
// between two samples, so it would miss the first tasks of a series that does not start at 0.
// Followers need the series too, because they may lead before the next scrape.
//
// Calls must not overlap with each other or with Observe.
func (s *Scheduler) DeclareTypes(names []string) {
	m, declared := s.metrics, map[string]bool{}
	for _, name := range names[:min(len(names), maxTypes)] {
		declared[name] = true
		if m.types[name] == nil {
			m.addType(name)
		}
	}
	for name := range m.declared {
		if !declared[name] {
			m.deleteType(name)
		}
	}
	m.declared = declared
}

// userMetrics are the metrics of one user. The first maxUsers have their own, and the others share those of
// otherUsers, which is not a valid name.
type userMetrics struct {
	cpu    prometheus.Counter
	gpu    prometheus.Counter
	phases [5]prometheus.Counter
	memory prometheus.Observer
}

const (
	maxUsers   = 200
	otherUsers = "(other)"
)

// observeUsage counts what a finished task has used.
func (m *metrics) observeUsage(t *fsm.Task) {
	user := t.Owner
	if m.users[user] == nil && len(m.users) >= maxUsers {
		user = otherUsers
	}
	of := m.users[user]
	if of == nil {
		of = &userMetrics{
			cpu: m.cpu.WithLabelValues(user), gpu: m.gpu.WithLabelValues(user), memory: m.memory.WithLabelValues(user),
		}
		for i, phase := range []string{"waiting", "environment", "importing", "transfer", "computing"} {
			of.phases[i] = m.phases.WithLabelValues(user, phase)
		}
		m.users[strings.Clone(user)] = of
	}
	var u fsm.Used
	t.SetUsed(&u)
	for i, us := range [...]int64{u.WaitingUs, u.EnvironmentUs, u.ImportUs, u.TransferUs, u.ComputeUs} {
		if us > 0 {
			of.phases[i].Add(float64(us) / 1e6)
		}
	}
	if u.CpuUs > 0 {
		of.cpu.Add(float64(u.CpuUs) / 1e6)
	}
	if u.GpuUs > 0 {
		of.gpu.Add(float64(u.GpuUs) / 1e6)
	}
	if u.Memory > 0 {
		of.memory.Observe(float64(u.Memory))
	}
}

// observe counts a change of a task.
func (m *metrics) observe(c fsm.Change) {
	t := c.New
	if t.Usage != nil {
		m.observeUsage(t)
	}
	of := m.forType(t.Type, t.Release != "")
	if c.Old == nil {
		of.enqueued.Inc()
	}
	if t.Status == fsm.Status_STARTED && t.Attempt == 1 && !isSameAttempt(c) {
		of.wait.Observe(seconds(max(t.CreatedMs, t.DueMs), t.AssignedMs))
	}
	switch {
	case t.Status.Final():
		of.finished[t.Status].Inc()
		if t.Cache.GetSource() != nil {
			of.cached.Inc()
			return
		}
		if t.Step != nil && t.Attempt == 0 {
			return // it was skipped, or had parts, which are tasks of their own
		}
		queued := t.CreatedMs
		if t.Step != nil { // before that, it waited for other steps
			queued = t.DueMs
		}
		of.total.Observe(seconds(queued, t.FinishedMs))
		if t.StartedMs > 0 {
			of.run.Observe(seconds(t.StartedMs, t.FinishedMs))
		}
	case t.Status == fsm.Status_RETRY:
		of.retries.Inc()
	case t.Status == fsm.Status_PENDING && c.Old != nil && c.Old.Status == fsm.Status_STARTED:
		reason := fsm.ReasonNotStarted
		if len(t.PastAttempts) > 0 && t.PastAttempts[len(t.PastAttempts)-1].Attempt == t.Attempt {
			reason = t.PastAttempts[len(t.PastAttempts)-1].Reason
		}
		if !slices.Contains(requeueReasons(), reason) {
			reason = otherType
		}
		m.requeued.WithLabelValues(reason).Inc()
	}
}

// observeWorkflow counts a change of a workflow.
func (m *metrics) observeWorkflow(c fsm.WorkflowChange) {
	switch {
	case c.Old == c.New: // only a step has ended
	case c.New.Status.Final():
		m.workflowsFinished.WithLabelValues(c.New.Status.String()).Inc()
	default:
		m.workflowsStarted.Inc()
	}
}

// requeueReasons returns the reasons for which a task returns to the queue at once.
func requeueReasons() []string {
	return []string{fsm.ReasonWorkerLost, fsm.ReasonCutOff, fsm.ReasonDrain, fsm.ReasonNotStarted}
}

// forget deletes the series of types whose packs were removed. If such a pack still has tasks, they
// get new series.
func (m *metrics) forget(packs []*fsm.Pack) {
	installed := map[string]bool{}
	for _, p := range packs {
		installed[p.Name] = true
	}
	for taskType, t := range m.types {
		if t.removable && !m.declared[taskType] && !installed[fsm.PackOf(taskType)] {
			m.deleteType(taskType)
		}
	}
}

func seconds(from, to int64) float64 { return float64(max(0, to-from)) / 1000 }

const leaderOnly = " Only the leader exports it, so that a sum over all nodes counts everything once."

var (
	tasksDesc = prometheus.NewDesc("pytasks_tasks",
		"Tasks by status, including finished tasks that are still kept."+leaderOnly, []string{"status"}, nil)
	bytesDesc = prometheus.NewDesc("pytasks_tasks_unfinished_bytes",
		"Size of the arguments and logs of tasks that are not finished."+leaderOnly, nil, nil)
	keysDesc = prometheus.NewDesc("pytasks_idempotency_keys",
		"Idempotency-Keys that are kept. "+
			"Above --max-idempotency-keys, the users who have most lose their oldest."+leaderOnly, nil, nil)
	keyBytesDesc = prometheus.NewDesc("pytasks_idempotency_bytes",
		"Size of the Idempotency-Keys that are kept and their answers. "+
			"Above --max-idempotency-bytes, the users who have most lose their oldest."+leaderOnly, nil, nil)
	fileBytesDesc = prometheus.NewDesc("pytasks_file_bytes",
		"Size of the files of finished tasks that are kept. "+
			"Above --max-finished-file-bytes, the users who have most lose their oldest tasks, "+
			"except for unfetched results of named runs."+leaderOnly, nil, nil)
	workflowsDesc = prometheus.NewDesc("pytasks_workflows",
		"Workflows that have not finished."+leaderOnly, nil, nil)
	schedulesDesc = prometheus.NewDesc("pytasks_schedules",
		"Schedules by status. A schedule is failing if it could not queue its latest task."+leaderOnly,
		[]string{"status"}, nil)
	waitingDesc = prometheus.NewDesc("pytasks_tasks_oldest_waiting_seconds",
		"Time since the oldest pending task was queued, or due; 0 if none is pending. "+
			"Tasks that limits hold back do not count."+leaderOnly, nil, nil)
)

var (
	pendingDesc = prometheus.NewDesc("pytasks_tasks_pending",
		"Pending tasks by what they wait for: room on a node that is busy, "+
			"a node that could run them, or a limit."+leaderOnly,
		[]string{"waits_for"}, nil)
	capacityDesc = prometheus.NewDesc("pytasks_resource_capacity",
		"CPUs, bytes of memory and GPUs of the nodes that take tasks."+leaderOnly, []string{"resource"}, nil)
	usedDesc = prometheus.NewDesc("pytasks_resource_used",
		"CPUs, bytes of memory and GPUs that the tasks on these nodes asked for. "+
			"Short tasks that wait there count, too, so there can be more CPUs than the capacity."+leaderOnly,
		[]string{"resource"}, nil)
	// demandDesc is what more machines would have to offer, for autoscalers.
	demandDesc = prometheus.NewDesc("pytasks_resource_demand",
		"CPUs, bytes of memory and GPUs that pending tasks need, as far as their limits would let them start now. "+
			"Calls that programs have not sent count if they would keep a new machine busy. "+
			"They wait for room on a node that is busy, or for a node that could run them."+leaderOnly,
		[]string{"resource", "waits_for"}, nil)
)

// queueCollector reads the state of the queue for each scrape, on the leader only.
type queueCollector struct{ *Scheduler }

// Describe implements prometheus.Collector.
func (c *queueCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{
		tasksDesc, bytesDesc, keysDesc, keyBytesDesc, fileBytesDesc, schedulesDesc, workflowsDesc, waitingDesc,
		pendingDesc, capacityDesc, usedDesc, demandDesc,
	} {
		ch <- desc
	}
}

// Collect implements prometheus.Collector.
func (c *queueCollector) Collect(ch chan<- prometheus.Metric) {
	t := c.term.Load()
	if t == nil {
		return
	}
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	counts := c.state.Counts()
	for s := fsm.Status_SCHEDULED; s <= fsm.Status_REVOKED; s++ {
		gauge(tasksDesc, float64(counts.Tasks[s]), s.String())
	}
	gauge(bytesDesc, float64(counts.LiveBytes))
	keys, size := c.state.IdempotencyKeys()
	gauge(keysDesc, float64(keys))
	gauge(keyBytesDesc, float64(size))
	files, _ := c.state.FileUsage()
	gauge(fileBytesDesc, float64(files))
	gauge(workflowsDesc, float64(len(c.state.UnfinishedWorkflows())))
	schedules := map[string]int{"active": 0, "paused": 0, "failing": 0}
	for _, s := range c.state.Schedules() {
		switch {
		case s.Paused:
			schedules["paused"]++
		case s.Problem() != "":
			schedules["failing"]++
		default:
			schedules["active"]++
		}
	}
	for status, n := range schedules {
		gauge(schedulesDesc, float64(n), status)
	}
	load := t.placer.Summarize(t.workers.list(), time.Now(), c.Unplaced())
	for waitsFor, d := range map[string]placement.Demand{"room": load.Room, "node": load.Node} {
		gauge(pendingDesc, float64(d.Tasks), waitsFor)
		if load.HasNeeds {
			gauge(demandDesc, d.MilliCPUs/1000, "cpus", waitsFor)
			gauge(demandDesc, d.Memory, "memory_bytes", waitsFor)
			gauge(demandDesc, d.GPUs, "gpus", waitsFor)
		}
	}
	held := counts.Tasks[fsm.Status_PENDING] - load.Room.Tasks - load.Node.Tasks - load.Assigning
	gauge(pendingDesc, float64(max(0, held)), "limit")
	for desc, a := range map[*prometheus.Desc]fsm.Amounts{capacityDesc: load.Capacity, usedDesc: load.Used} {
		gauge(desc, float64(a.CPU)/1000, "cpus")
		gauge(desc, float64(a.MilliGPUs())/1000, "gpus")
		if a.Memory < fsm.UnknownMemory { // otherwise, some node does not know how much it has
			gauge(desc, float64(a.Memory), "memory_bytes")
		}
	}
	if !t.clockReady() {
		return // the clock would start with this node's own time, which may be wrong
	}
	if since, err := c.state.WaitingSince(); err != nil {
		t.log.Warn("could not read the oldest waiting task", "err", err)
	} else if since == 0 {
		gauge(waitingDesc, 0)
	} else {
		gauge(waitingDesc, seconds(since, t.clock.now()-c.state.ClockOffset()))
	}
}
