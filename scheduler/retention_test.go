package scheduler

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// TestRetentionFollowsDisk has a finished task with a file of 100 MiB.
func TestRetentionFollowsDisk(t *testing.T) {
	for name, c := range map[string]struct {
		budget      int64
		isTight     bool
		age         time.Duration
		wantDeleted bool
	}{
		"a roomy disk":               {200 << 20, false, time.Hour, false},
		"over half of the budget":    {199 << 20, false, keepFresh, true},
		"the caller may fetch it":    {199 << 20, false, keepFresh - time.Second, false},
		"a write waits":              {1, true, keepFreshIfTight, true},
		"a write waits, but not yet": {1, true, time.Second, false},
		"others have filled it":      {0, true, time.Hour, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, term := lead(t, Config{}, 1)
				d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
				done := finish(d.queue(d.task("p.f", placed(1)))[0], 1, time.Second)
				done.GetFinish().Files = []*fsm.File{{Blob: &fsm.Blob{Digest: make([]byte, 32), Size: 100 << 20}}}
				d.apply(done)
				term.nextDiskPurge()
				time.Sleep(c.age)
				boot := &fsm.NodeBoot{Node: 1, Boot: d.state.Node(1).Boot}
				if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: boot, DiskBudget: c.budget, DiskTight: c.isTight}); err != nil {
					t.Fatal(err)
				}
				if p := term.nextDiskPurge(); p != nil {
					d.apply(&fsm.Command{Kind: &fsm.Command_Purge{Purge: p}})
				}
				if got := d.state.Counts().Finished == 0; got != c.wantDeleted {
					t.Errorf("the task was deleted: %v, want %v", got, c.wantDeleted)
				}
			})
		})
	}
}

// TestFloodOfResults: while results are too fresh to go and too large for the disk, new tasks wait instead of failing.
func TestFloodOfResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, term := lead(t, Config{}, 1)
		d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
		upkeep := func() {
			boot := &fsm.NodeBoot{Node: 1, Boot: d.state.Node(1).Boot}
			if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: boot, DiskBudget: 1 << 20}); err != nil {
				t.Fatal(err)
			}
			if p := term.nextDiskPurge(); p != nil {
				d.apply(&fsm.Command{Kind: &fsm.Command_Purge{Purge: p}})
			}
			term.commit()
		}
		done := finish(d.queue(d.task("p.f", placed(1)))[0], 1, time.Second)
		done.GetFinish().Result = nil
		done.GetFinish().ResultBlob = &fsm.Blob{Digest: make([]byte, 32), Size: 2 * minRecordBytes}
		d.apply(done)
		upkeep()

		next := d.task("p.f")
		term.commit(asked(submit(next)))
		time.Sleep(keepFreshIfTight - time.Second)
		upkeep()
		d.is(fsm.Status_PENDING, fsm.Key(next.Key))
		if got := term.Explain(d.record(fsm.Key(next.Key))).Reason; !strings.Contains(got, "disk") {
			t.Errorf("got the reason %q, want the disk", got)
		}
		time.Sleep(time.Second)
		upkeep()
		d.is(fsm.Status_STARTED, fsm.Key(next.Key))
	})
}

// TestTermPurgesAudit checks that the audit log is limited by age and by the size of its larger
// class.
func TestTermPurgesAudit(t *testing.T) {
	for name, c := range map[string]struct {
		cfg         Config
		admin, jobs int // number of records that should be kept
	}{
		"by age":       {Config{KeepAudit: time.Minute}, 0, 0},
		"by bytes":     {Config{MaxAuditBytes: 200}, 1, 3},
		"not yet":      {Config{KeepAudit: time.Hour, MaxAuditBytes: 1 << 20}, 1, 10},
		"never at all": {Config{}, 1, 10},
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, c.cfg, []uint32{1}, func(t *testing.T, r *reign) {
				ask := func(cmd *fsm.Command) {
					cmd.Actor = &fsm.Actor{User: "ann", Addr: "10.0.0.1"}
					r.do(cmd)
				}
				ask(&fsm.Command{Kind: &fsm.Command_UserPut{UserPut: &fsm.UserPut{Name: "bob", PasswordHash: "x"}}})
				for range 10 {
					ask(&fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: "a task of which nobody knows"}}})
				}
				r.beatFor(70*time.Second, 1)
				admin, jobs := 0, 0
				err := r.state.EachAudit(0, func(a fsm.AuditRecord) error {
					if a.Action == 5 {
						jobs++
					} else {
						admin++
					}
					return nil
				})
				if err != nil || admin != c.admin || jobs != c.jobs {
					t.Errorf("%d and %d records are kept, %v; want %d and %d", admin, jobs, err, c.admin, c.jobs)
				}
				before := r.cluster.count(isPurge)
				if (before > 0) != (c.jobs < 10) {
					t.Errorf("%d purges", before)
				}
				r.beatFor(time.Minute, 1)
				if got := r.cluster.count(isPurge); got != before {
					t.Errorf("%d more purges with nothing to forget", got-before)
				}
			})
		})
	}
}

// TestTermPurgesAllAtOnce checks that everything beyond the limits is purged at once, however much
// it is.
func TestTermPurgesAllAtOnce(t *testing.T) {
	const kept, finished = 100, 15*purgeLimit + 200
	serve(t, Config{MaxFinished: kept}, []uint32{1}, func(t *testing.T, r *reign) {
		for from := 0; from < finished; from += 1000 {
			var tasks []*fsm.NewTask
			var ends []*fsm.Command
			for i := from; i < min(from+1000, finished); i++ {
				key := fsm.Key{12: byte(i >> 16), 13: byte(i >> 8), 14: byte(i), 15: 1}
				tasks = append(tasks, &fsm.NewTask{Key: key[:], Type: "p.f", Args: []byte(`{}`)})
				ends = append(ends, &fsm.Command{Kind: &fsm.Command_Cancel{Cancel: &fsm.Cancel{Id: key.String()}}})
			}
			r.apply(append([]*fsm.Command{submit(tasks...)}, ends...)...)
		}
		time.Sleep(upkeepEvery)
		synctest.Wait()
		if got := r.state.Counts().Finished; got > kept { // tasks that finished in one entry are purged together
			t.Errorf("%d finished tasks are kept, want at most %d", got, kept)
		}
		purges := r.cluster.count(isPurge)
		r.beatFor(5*time.Second, 1)
		if got := r.cluster.count(isPurge); got > purges+1 {
			t.Errorf("%d more purges with nothing to forget", got-purges)
		}
	})
}

// TestTermBoundsKeys checks that Idempotency-Keys are limited by number and size, once all nodes
// support that.
func TestTermBoundsKeys(t *testing.T) {
	for name, c := range map[string]struct {
		cfg   Config
		level uint32
		want  int
	}{
		"by number":             {Config{MaxKeys: 3}, fsm.Level2, 3},
		"by bytes":              {Config{MaxKeyBytes: 1}, fsm.Level2, 0},
		"within":                {Config{}, fsm.Level2, 10},
		"beside an older build": {Config{MaxKeys: 3}, fsm.Level1, 10},
	} {
		t.Run(name, func(t *testing.T) {
			serve(t, c.cfg, []uint32{1}, func(t *testing.T, r *reign) {
				r.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: c.level}}})
				for i := range 10 {
					cmd := submit(r.task("p.f"))
					cmd.GetSubmit().IdempotencyKey, cmd.GetSubmit().KeepKeyMs = fmt.Sprint(i), time.Hour.Milliseconds()
					r.do(cmd)
				}
				r.beatFor(2*time.Second, 1)
				if got, _ := r.state.IdempotencyKeys(); got != c.want {
					t.Errorf("%d keys are kept, want %d", got, c.want)
				}
			})
		})
	}
}

// TestTermBoundsEvents checks that events are deleted once they take too much space, even if no task has
// finished.
func TestTermBoundsEvents(t *testing.T) {
	serve(t, Config{MaxEventBytes: 100}, []uint32{1}, func(t *testing.T, r *reign) {
		r.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level2}}})
		for range 20 {
			r.do(submit(r.task("p.f")))
		}
		r.beatFor(2*time.Second, 1)
		if got := r.state.EventUsage(); got == 0 || got > 100 {
			t.Errorf("%d bytes of events are kept, want at most 100", got)
		}
	})
}

func TestUnusedEnvironmentsAreRemoved(t *testing.T) {
	serve(t, Config{}, nil, func(t *testing.T, r *reign) {
		r.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level4}}})
		for _, release := range []string{"installed", "without packages", "unused", "waiting"} {
			c := packPut("p", release)
			put := c.GetPackPut()
			if put.Script = release != "installed"; release != "without packages" {
				put.Parts = []*fsm.Blob{{Digest: make([]byte, 32), Size: 1024}}
			}
			r.do(c)
		}
		r.do(submit(r.task("p.f", released("waiting"))))
		for _, step := range []struct {
			sleep time.Duration
			want  string
		}{
			{keepEnvironments - time.Minute, "installed,without packages,unused,waiting,"},
			{2 * time.Minute, "installed,without packages,waiting,"},
		} {
			r.end() // a leader would look a million times
			time.Sleep(step.sleep)
			r.lead()
			time.Sleep(10 * upkeepEvery)
			synctest.Wait()
			got := ""
			for _, release := range r.state.Pack("p").Releases {
				got += release.Release + ","
			}
			if got != step.want {
				t.Errorf("got the releases %q, want %q", got, step.want)
			}
		}
	})
}

func TestNamedRunsAreKeptLonger(t *testing.T) {
	serve(t, Config{KeepFinished: time.Minute, KeepRuns: time.Hour}, nil, func(t *testing.T, r *reign) {
		r.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level5}}})
		start := &fsm.RunReport{Name: "r", StartId: 1, Program: &fsm.RunProgram{}}
		r.do(&fsm.Command{Kind: &fsm.Command_RunReport{RunReport: start}})
		for _, want := range []bool{true, false} {
			r.end()
			time.Sleep(40 * time.Minute)
			r.lead()
			time.Sleep(10 * upkeepEvery)
			synctest.Wait()
			if _, err := r.state.Run("", "r"); (err == nil) != want {
				t.Errorf("got %v, want the run to be kept: %t", err, want)
			}
		}
	})
}
