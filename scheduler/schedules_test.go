package scheduler

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/taskpacks/cron"
)

// planner implements Schedules. packs are the schedules that packs declare in their code.
type planner struct {
	err   error         // returned by Start
	takes time.Duration // how long Start takes
	packs []*fsm.SchedulePut

	release func() string // returns the pack release of the task; nil for a compiled pack

	mu sync.Mutex // guards err and packs; the passing of virtual time does not order goroutines
}

// change changes err or packs while the scheduler runs.
func (p *planner) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *planner) Next(plan *fsm.SchedulePlan, after time.Time) (time.Time, error) {
	if plan.AtMs != 0 {
		return time.Time{}, nil
	}
	times, err := cron.Parse(plan.Cron, plan.Timezone)
	if err != nil {
		return time.Time{}, err
	}
	return times.Next(after), nil
}

func (p *planner) Start(_ *fsm.Schedule, f *fsm.ScheduleFire, now time.Time) error {
	time.Sleep(p.takes)
	key := fsm.NewKey(now)
	f.Task = &fsm.NewTask{Key: key[:], Type: "p.f", Args: []byte(`{}`)}
	if p.release != nil {
		f.Task.Release = p.release()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

func (p *planner) OfPacks() []*fsm.SchedulePut {
	p.mu.Lock()
	defer p.mu.Unlock()
	var packs []*fsm.SchedulePut
	for _, put := range p.packs {
		packs = append(packs, proto.CloneOf(put))
	}
	return packs
}

func put(name, cron string, opts ...func(*fsm.SchedulePut)) *fsm.Command {
	p := &fsm.SchedulePut{Name: name, Owner: "ann", Plan: &fsm.SchedulePlan{Cron: cron, Task: []byte(`{}`)}}
	for _, opt := range opts {
		opt(p)
	}
	return &fsm.Command{Kind: &fsm.Command_SchedulePut{SchedulePut: p}}
}

func missing(what string) func(*fsm.SchedulePut) {
	return func(p *fsm.SchedulePut) { p.Plan.Missed = what }
}

// ran returns the ticks of a schedule, as times of the day in UTC. If a tick queued no task, the reason
// follows.
func (d *desk) ran(name string) string {
	var ticks []string
	for _, r := range d.state.Schedule(name).GetRuns() {
		at := time.UnixMilli(r.TickMs).UTC().Format("15:04:05")
		if r.Reason != "" {
			at += " " + r.Reason
		}
		ticks = append(ticks, at)
	}
	return strings.Join(ticks, ", ")
}

// serveSchedules is like serve, for a cluster that can have schedules. It starts at midnight, 2000-01-01
// in UTC.
func serveSchedules(t *testing.T, cfg Config, story func(t *testing.T, r *reign)) {
	t.Helper()
	if cfg.Schedules == nil {
		cfg.Schedules = &planner{}
	}
	serve(t, cfg, []uint32{4}, func(t *testing.T, r *reign) {
		r.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
		ctx, stop := context.WithCancel(t.Context())
		var beats sync.WaitGroup
		defer beats.Wait()
		defer stop()
		beats.Go(func() {
			for ctx.Err() == nil {
				err := r.Heartbeat(&fsm.Heartbeat{
					NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, ClockMs: r.now().UnixMilli(), TimeMs: time.Now().UnixMilli(),
				})
				pause := 5 * time.Second
				if err != nil { // there is no leader
					pause = time.Hour
				}
				select {
				case <-time.After(pause):
				case <-ctx.Done():
				}
			}
		})
		time.Sleep(time.Second)
		story(t, r)
	})
}

// TestTicksOnTime checks that each tick queues a task on time, and that none is lost when the leader
// changes.
func TestTicksOnTime(t *testing.T) {
	serveSchedules(t, Config{}, func(t *testing.T, r *reign) {
		r.do(put("often", "@every 10s"), put("later", "5 * * * *"))
		time.Sleep(25 * time.Second)
		r.end()
		time.Sleep(10 * time.Second) // without a leader
		r.lead()
		time.Sleep(20 * time.Second)
		synctest.Wait()
		if got, want := r.ran("often"), "00:00:11, 00:00:21, 00:00:31, 00:00:41, 00:00:51"; got != want {
			t.Errorf("the schedule ran at %s, want %s", got, want)
		}
		time.Sleep(5 * time.Minute)
		synctest.Wait()
		if got, want := r.ran("later"), "00:05:00"; got != want {
			t.Errorf("the other schedule ran at %s, want %s", got, want)
		}
		for _, run := range r.state.Schedule("later").Runs {
			if at := r.record(fsm.Key(run.Task)).CreatedMs; at-run.TickMs > 10 {
				t.Errorf("the task was queued %d ms late", at-run.TickMs)
			}
		}
	})
}

// TestMissedTicks checks the ways in which a schedule can handle the ticks that the cluster missed.
// Ticks of the last minute count as on time.
func TestMissedTicks(t *testing.T) {
	for _, tt := range []struct {
		cron, missed string
		down         time.Duration
		want         string
	}{
		{"*/5 * * * *", fsm.MissedOne, 12 * time.Minute, "00:10:00"},
		{"*/5 * * * *", fsm.MissedSkip, 12 * time.Minute, "00:10:00 missed"},
		{"*/5 * * * *", fsm.MissedAll, 12 * time.Minute, "00:05:00, 00:10:00"},
		{"*/5 * * * *", fsm.MissedSkip, 5*time.Minute + 30*time.Second, "00:05:00"},
		{"*/5 * * * *", fsm.MissedSkip, 10*time.Minute + 30*time.Second, "00:10:00"},
		{"@every 15s", fsm.MissedOne, 58 * time.Second, "00:00:16, 00:00:31, 00:00:46"},
		{"@every 15s", fsm.MissedOne, 590 * time.Second, "00:09:46"},
		{"@every 15s", fsm.MissedSkip, 590 * time.Second, "00:09:46"},
		{"@every 50m", fsm.MissedAll, 3 * time.Hour, "00:50:01, 01:40:01, 02:30:01"},
		{"0 0 1 1 *", fsm.MissedOne, 400 * 24 * time.Hour, "00:00:00"},
	} {
		t.Run(fmt.Sprint(tt.cron, " ", tt.missed, " ", tt.down), func(t *testing.T) {
			serveSchedules(t, Config{KeepFinished: time.Hour}, func(t *testing.T, r *reign) {
				r.do(put("s", tt.cron, missing(tt.missed)))
				r.end()
				time.Sleep(tt.down)
				r.lead()
				time.Sleep(500 * time.Millisecond)
				synctest.Wait()
				if got := r.ran("s"); got != tt.want {
					t.Errorf("the schedule ran at %s, want %s", got, tt.want)
				}
			})
		})
	}
}

// TestMissedTicksAreLimited checks that a long time without a leader does not fill the queue.
func TestMissedTicksAreLimited(t *testing.T) {
	serveSchedules(t, Config{}, func(t *testing.T, r *reign) {
		r.do(put("s", "@every 1m", missing(fsm.MissedAll)))
		r.end()
		time.Sleep(24 * time.Hour)
		r.lead()
		time.Sleep(10 * time.Second)
		synctest.Wait()
		if got := r.state.Counts().Live; got != 100 {
			t.Errorf("%d tasks are queued, want 100", got)
		}
	})
}

// TestTicksFollowClocks sets the clocks of all nodes forward or back. A schedule for a time of the day
// follows them, an interval does not, and no tick comes twice.
func TestTicksFollowClocks(t *testing.T) {
	for _, tt := range []struct {
		set                    time.Duration
		at                     string // a time of the day that comes only once, or is skipped, when the clocks are set
		interval, timeOfTheDay string
	}{
		{2 * time.Hour, "30 1 * * *", "00:10:01, 00:20:01, 02:30:01, 02:40:01", "01:30:00"},
		{-2 * time.Hour, "15 0 * * *", "00:10:01, 00:20:01, 22:30:01, 22:40:01", "00:15:00"},
		{-24*time.Hour - 20*time.Minute, "15 0 * * *", "00:10:01, 00:20:01, 00:10:01, 00:20:01", "00:15:00, 00:15:00"},
	} {
		t.Run(tt.set.String(), func(t *testing.T) {
			var skew atomic.Int64
			clock := func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
			serveSchedules(t, Config{Now: clock}, func(t *testing.T, r *reign) {
				r.do(put("interval", "@every 10m"), put("time of the day", tt.at))
				time.Sleep(25 * time.Minute)
				skew.Store(int64(tt.set))
				time.Sleep(20 * time.Minute)
				synctest.Wait()
				if got := r.ran("interval"); got != tt.interval {
					t.Errorf("the interval ran at %s, want %s", got, tt.interval)
				}
				if got := r.ran("time of the day"); got != tt.timeOfTheDay {
					t.Errorf("%s ran at %s, want %s", tt.at, got, tt.timeOfTheDay)
				}
			})
		})
	}
}

// TestFailedTick checks that a schedule says why it could not queue its task, and tries again at the next
// tick.
func TestFailedTick(t *testing.T) {
	p, registry := &planner{err: errors.New("no such type")}, prometheus.NewRegistry()
	serveSchedules(t, Config{Schedules: p, Registry: registry}, func(t *testing.T, r *reign) {
		r.do(put("s", "@every 1m"))
		time.Sleep(130 * time.Second)
		synctest.Wait()
		if got, want := r.ran("s"), "00:02:01 error"; got != want {
			t.Errorf("the schedule ran at %s, want %s", got, want)
		}
		if run := r.state.Schedule("s").Runs[0]; run.Error != "no such type" || run.SinceMs == 0 {
			t.Errorf("the run is %v, want one for both ticks that shows the error", run)
		}
		p.change(func() { p.err = nil })
		time.Sleep(time.Minute)
		synctest.Wait()
		if got, want := r.ran("s"), "00:02:01 error, 00:03:01"; got != want {
			t.Errorf("the schedule ran at %s, want %s", got, want)
		}
		for outcome, want := range map[string]string{"error": "2", "queued": "1", "missed": "0"} {
			if got := gathered(t, registry, "pytasks_schedule_ticks_total", outcome); got != want {
				t.Errorf("the metric counts %s ticks as %s, want %s", got, outcome, want)
			}
		}
	})
}

// gathered returns the value of a counter that has one label.
func gathered(t *testing.T, r *prometheus.Registry, name, label string) string {
	t.Helper()
	families, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		for _, m := range f.Metric {
			if f.GetName() == name && m.Label[0].GetValue() == label {
				return fmt.Sprint(m.Counter.GetValue())
			}
		}
	}
	return "none"
}

// TestTickWaitsForRoom checks that a tick is delayed, not lost, if the queue is full.
func TestTickWaitsForRoom(t *testing.T) {
	serveSchedules(t, Config{MaxQueued: 1}, func(t *testing.T, r *reign) {
		n := r.task("q.f")
		r.do(sentBy("ann", submit(n)), put("s", "@every 10s"))
		time.Sleep(15 * time.Second)
		synctest.Wait()
		if got := r.ran("s"); got != "" {
			t.Errorf("the schedule ran at %s although the queue is full", got)
		}
		r.do(finish(fsm.Key(n.Key), 1, time.Second))
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if got, want := r.ran("s"), "00:00:11"; got != want {
			t.Errorf("the schedule ran at %s, want %s", got, want)
		}
	})
}

// TestRefusedTick checks that the leader pauses between its tries if a schedule cannot run because its
// pack is being removed. Otherwise it would fill the log.
func TestRefusedTick(t *testing.T) {
	tries := 0
	p := &planner{release: func() string {
		if tries++; tries > 100 { // otherwise, the test could run for ever
			return ""
		}
		return "removed"
	}}
	serveSchedules(t, Config{Schedules: p}, func(t *testing.T, r *reign) {
		r.do(put("s", "@every 10s"))
		time.Sleep(15 * time.Second)
		synctest.Wait()
		if tries < 2 || tries > 20 {
			t.Errorf("the leader has tried %d times within 5 s, want about twice a second", tries)
		}
	})
}

// TestSlowTicks checks that tasks do not have to wait until the leader has handled all schedules that
// are due.
func TestSlowTicks(t *testing.T) {
	serveSchedules(t, Config{Schedules: &planner{takes: 2 * maxTickTime}}, func(t *testing.T, r *reign) {
		r.do(put("a", "@every 10s"), put("b", "@every 10s"))
		time.Sleep(15 * time.Second)
		synctest.Wait()
		a, b := r.state.Schedule("a"), r.state.Schedule("b")
		if len(a.Runs) != 1 || len(b.Runs) != 1 || a.PlannedMs == b.PlannedMs {
			t.Errorf("the schedules are %v and %v, want a run of each, in different entries", a, b)
		}
	})
}

// TestSingleTick checks that a schedule with one time runs once, is kept for a while, and is then removed.
func TestSingleTick(t *testing.T) {
	serveSchedules(t, Config{KeepFinished: 3 * time.Minute}, func(t *testing.T, r *reign) {
		at := time.Now().Add(time.Minute)
		r.do(put("once", "", func(p *fsm.SchedulePut) { p.Plan.AtMs = at.UnixMilli() }))
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		if got, want := r.ran("once"), at.UTC().Format("15:04:05"); got != want {
			t.Errorf("the schedule ran at %s, want %s", got, want)
		}
		time.Sleep(3 * time.Minute)
		synctest.Wait()
		if s := r.state.Schedule("once"); s != nil {
			t.Errorf("%v is still there", s)
		}
	})
}

// TestSchedulesOfPacks checks that the schedules in packs are added, changed and removed with the packs,
// and that a paused schedule stays paused.
func TestSchedulesOfPacks(t *testing.T) {
	ofPack := func(name, cron string) *fsm.SchedulePut {
		return put(name, cron, func(p *fsm.SchedulePut) { p.Plan.Pack = "p" }).GetSchedulePut()
	}
	p := &planner{packs: []*fsm.SchedulePut{ofPack("p.f", "@hourly"), ofPack("p.g", "@hourly")}}
	serveSchedules(t, Config{Schedules: p}, func(t *testing.T, r *reign) {
		has := func(want string) {
			t.Helper()
			r.apply(&fsm.Command{Kind: &fsm.Command_PackPut{PackPut: &fsm.PackPut{Name: "p", Release: "1", Digest: make([]byte, 32)}}})
			time.Sleep(time.Second)
			synctest.Wait()
			var got []string
			for _, s := range r.state.Schedules() {
				got = append(got, fmt.Sprintf("%s %s %v", s.Name, s.Plan.Cron, s.Paused))
			}
			if got := strings.Join(got, ", "); got != want {
				t.Errorf("there are %s, want %s", got, want)
			}
		}
		r.do(put("mine", "@daily"))
		has("mine @daily false, p.f @hourly false, p.g @hourly false")
		paused := ofPack("p.f", "@hourly")
		paused.Paused, paused.Version = true, r.state.Schedule("p.f").Version
		r.do(&fsm.Command{Kind: &fsm.Command_SchedulePut{SchedulePut: paused}})
		p.change(func() { p.packs = []*fsm.SchedulePut{ofPack("p.f", "@weekly")} })
		has("mine @daily false, p.f @weekly true")
		before := len(r.cluster.commands())
		has("mine @daily false, p.f @weekly true")
		if got := r.cluster.commands()[before:]; len(got) > 0 {
			t.Errorf("nothing changed, but the leader sent %v", got)
		}
		p.change(func() { p.packs = nil })
		has("mine @daily false")
	})
}
