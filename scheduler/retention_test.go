package scheduler

import (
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
		if got := term.explainWait(d.record(fsm.Key(next.Key))).Reason; !strings.Contains(got, "disk") {
			t.Errorf("got the reason %q, want the disk", got)
		}
		time.Sleep(time.Second)
		upkeep()
		d.is(fsm.Status_STARTED, fsm.Key(next.Key))
	})
}
