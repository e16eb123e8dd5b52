//go:build linux

package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/history"
)

const (
	// minRate is how many tasks per second must be acknowledged, on average over a run. Fewer prove little.
	minRate = 50
	// enough is how many tasks must be acknowledged before a fault, and again after it.
	tasksAround = 250
	// healIn is how long a cluster may take to become healthy after the fault is over.
	healTimeout = 30 * time.Second
)

// row is one fault of the matrix.
type row struct {
	name       string
	sizes      []int        // sizes of the clusters to test it on
	rate       float64      // maximum requests per second of each writer; 0 means 50
	writers    int          // number of writers; 0 means 4. More are needed if some will wait for nodes that are cut off
	lease      bool         // the fault separates living nodes from the leader for longer than a lease
	noRerun    bool         // no task that has finished may run again
	anyRate    bool         // minRate does not matter, because other tests or programs run at the same time
	timeFactor int          // factor for all time limits; 0 means 1
	disk       int64        // size of each node's own disk in bytes; 0 means use this machine's disk
	flags      []string     // of the nodes
	start      func(r *run) // starts the nodes; nil means all at once
	before     func(r *run) // runs before the load starts; may be nil
	fault      func(r *run)
}

// run is one test of a row on one cluster.
type run struct {
	testing.TB
	*cluster
	row          row
	recorder     *history.Recorder
	load         *history.Workload
	faults       int      // number of faults that had an effect
	removedNodes []string // names of nodes that were removed or stay broken
	longTasks    []string // ids of tasks submitted by runLongTasks
	times        times
	loadStart    time.Time
	loadTime     time.Duration
	report       *history.Report
}

func newRun(t testing.TB, row row, size, number int) *run {
	t.Helper()
	dir := t.TempDir()
	r := &run{TB: t, row: row, times: times{}}
	r.cluster = newCluster(t, program(t), dir, size, row.flags...)
	r.recorder = history.NewRecorder(time.Now)
	cfg := history.Config{
		Recorder: r.recorder, Rate: row.rate, Duration: time.Hour, FinalTimeout: 3 * time.Minute, Timeout: 4 * time.Second, Writers: row.writers, Seed: seed(row.name, size, number),
		GraphRate: 3, GraphStepTime: 20 * time.Millisecond, GraphHold: 10 * time.Second,
		Transport: func(int) http.RoundTripper {
			return loopbackHost{&http.Transport{DialContext: r.dial, DisableCompression: true}}
		},
	}
	if cfg.Rate == 0 {
		cfg.Rate = 50
	}
	for _, n := range r.all {
		n.note = r.recorder.Note
		if row.disk > 0 {
			check(t, n.host.mount(n.data(), row.disk))
		}
		cfg.Nodes = append(cfg.Nodes, history.Node{Name: n.name, URL: "http://" + n.name + ":8080"})
	}
	var err error
	r.load, err = history.NewWorkload(cfg)
	check(t, err)
	t.Cleanup(func() { r.saveFailure(dir) })
	return r
}

// seed returns a different number for each run.
func seed(name string, size, number int) uint64 {
	h := fnv.New64a()
	fmt.Fprintf(h, "%s/%d/%d", name, size, number)
	return h.Sum64()
}

// execute starts the cluster and the load, causes the fault, lets the load continue after it, and
// then checks everything.
func (r *run) execute() {
	if r.row.start != nil {
		r.row.start(r)
	} else {
		r.all.start()
	}
	if r.row.before != nil {
		r.row.before(r)
	}
	ctx, stop := context.WithCancel(context.Background())
	loaded := make(chan struct{})
	defer func() { stop(); <-loaded }()
	r.loadStart = time.Now()
	go func() {
		r.load.Run(ctx)
		close(loaded)
	}()
	r.waitMore(tasksAround)
	r.row.fault(r)
	check(r, r.network.heal())
	r.measure("healthy again", r.all.running().waitHealthy(healTimeout), healTimeout)
	r.waitMore(tasksAround)
	r.waitMinRate()
	r.loadTime = time.Since(r.loadStart)
	stop()
	<-loaded
	check(r, r.load.WaitFinal(context.Background()))
	r.compareStates()
	r.verify()
}

// acknowledged returns how many tasks the clients know to be queued.
func (r *run) acknowledged() int {
	ids := map[string]bool{}
	for _, op := range r.recorder.History().Ops {
		if (op.Kind == history.Submit || op.Kind == history.Batch) && op.Outcome == history.OK {
			for _, t := range op.Tasks {
				ids[t.ID] = true
			}
		}
	}
	return len(ids)
}

// waitMore waits until this many more tasks are acknowledged.
func (r *run) waitMore(tasks int) {
	r.Helper()
	before := r.acknowledged()
	poll(r, 200*time.Millisecond, 2*time.Minute, fmt.Sprintf("%d more tasks are acknowledged", tasks), func() error {
		if got := r.acknowledged() - before; got < tasks {
			return fmt.Errorf("got %d", got)
		}
		return nil
	})
}

// waitMinRate lets the load continue until the average rate is high enough, because few tasks may
// have been accepted during the fault. After a long fault, a light load needs long for that.
func (r *run) waitMinRate() {
	r.Helper()
	if r.row.anyRate {
		return
	}
	poll(r, 200*time.Millisecond, 2*time.Minute, fmt.Sprintf("%d tasks a second", minRate), func() error {
		if rate := float64(r.acknowledged()) / time.Since(r.loadStart).Seconds(); rate < minRate*1.05 {
			return fmt.Errorf("got %.0f", rate)
		}
		return nil
	})
}

// measure records how long something took. 95 % of the times must be below the limit. With the race
// detector everything may take five times as long.
func (r *run) measure(what string, d, limit time.Duration) {
	limit *= time.Duration(max(1, r.row.timeFactor))
	if harness.RaceEnabled() {
		limit *= 5
	}
	r.times.add(what, d, limit)
}

// verify checks what clients and tasks have recorded, and the time limits.
func (r *run) verify() {
	r.Helper()
	var journals []string
	for _, n := range r.all {
		journals = append(journals, n.journal())
		r.checkLog(n)
	}
	entries, err := history.ReadJournal(journals...)
	check(r, err)
	o := history.Options{Faults: r.faults, LeaseFaults: r.row.lease, Gone: r.removedNodes}
	r.report = history.Check(r.recorder.History(), entries, o)
	r.Logf("%s, %d nodes:\n%s%s", r.row.name, len(r.all), r.report, r.times)
	if r.row.noRerun {
		r.checkNoRerun(entries)
	}
	if bad := len(r.report.Violations); bad > 0 {
		r.Errorf("%d violations, the first: %s", bad, r.report.Violations[0])
	}
	if rate := r.rate(); rate < minRate && !r.row.anyRate {
		r.Errorf("%.0f tasks per second were acknowledged, want at least %d for a valid test", rate, minRate)
	}
	for what, m := range r.times {
		if got := m.p95(); got > m.limit {
			r.Errorf("%s: the 95th percentile is %s, want at most %s; all times: %v", what, got, m.limit, m.all)
		}
	}
}

// checkNoRerun finds tasks that ran again although an attempt had succeeded.
func (r *run) checkNoRerun(entries []history.Entry) {
	r.Helper()
	type task struct { // an id may be used again
		id string
		n  int
	}
	ended := map[task]history.Entry{}
	for _, e := range entries { // entries of all nodes, so they are not in order of time
		if first, ok := ended[task{e.Task, e.N}]; e.End == history.EndOK && (!ok || e.At < first.At) {
			ended[task{e.Task, e.N}] = e
		}
	}
	for _, e := range entries {
		if first, ok := ended[task{e.Task, e.N}]; ok && e.End == "" && e.At > first.At {
			r.Errorf("task %s started attempt %d on %s after attempt %d had succeeded on %s", e.Task, e.Attempt, e.Node,
				first.Attempt, first.Node)
		}
	}
}

// rate returns how many tasks per second were acknowledged.
func (r *run) rate() float64 { return float64(r.report.Acked) / r.loadTime.Seconds() }

// compareStates checks that all nodes with the log have the same state at the same index.
func (r *run) compareStates() {
	r.Helper()
	type digest struct {
		Applied uint64 `json:"applied"`
		SHA256  string `json:"sha256"`
	}
	digests := map[string]digest{}
	var first digest
	eventually(r, healTimeout, "all nodes have applied the same entries", func() error {
		clear(digests)
		withLog := r.all.running().withLog()
		for _, n := range withLog {
			var d digest
			text, err := n.get("/debug/state")
			if err == nil {
				err = json.Unmarshal(text, &d)
			}
			if err != nil {
				return err
			}
			digests[n.name] = d
		}
		first = digests[withLog[0].name]
		for name, d := range digests {
			if d.Applied != first.Applied {
				return fmt.Errorf("%s has applied index %d, another node %d", name, d.Applied, first.Applied)
			}
		}
		return nil
	})
	for name, d := range digests {
		if d.SHA256 != first.SHA256 || len(d.SHA256) != 64 {
			r.Errorf("at index %d the state of %s is %q, another node has %q", d.Applied, name, d.SHA256, first.SHA256)
		}
	}
}

// checkLog finds messages that must never appear in a log.
func (r *run) checkLog(n *node) {
	r.Helper()
	log := n.log()
	for _, bad := range []string{"panic:", "fatal error:", "WARNING: DATA RACE", "runtime error"} {
		if before, after, found := strings.Cut(log, bad); found {
			r.Errorf("the log of %s contains %q: %s%s%.2000s", n.name, bad, before[max(0, len(before)-300):], bad,
				after)
		}
	}
}

// saveFailure logs the end of the nodes' logs if the run failed, and copies its files to the folder
// of the flag -keep.
func (r *run) saveFailure(dir string) {
	if !r.Failed() {
		return
	}
	for _, n := range r.all {
		log := strings.SplitAfter(n.log(), "\n")
		r.Logf("the log of %s:\n%s", n.name, strings.Join(log[max(0, len(log)-25):], ""))
	}
	if flags.keep == "" {
		return
	}
	to := filepath.Join(flags.keep, strings.ReplaceAll(r.Name(), "/", "-"))
	err := errors.Join(os.RemoveAll(to), os.MkdirAll(flags.keep, 0o700),
		r.recorder.History().Save(filepath.Join(dir, "history")))
	err = errors.Join(err, os.CopyFS(to, os.DirFS(dir)))
	r.Logf("data, logs and history are in %s (%v)", to, err)
}
