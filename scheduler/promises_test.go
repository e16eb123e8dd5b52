package scheduler

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
)

// fullDesk is a leader whose users submit programs and named runs.
type fullDesk struct {
	*desk
	leader *term
}

func leadLevel6(t *testing.T, cfg Config) fullDesk {
	d, term := lead(t, cfg, 8)
	d.apply(&fsm.Command{Kind: &fsm.Command_LevelRaise{LevelRaise: &fsm.LevelRaise{Level: fsm.Level6}}})
	return fullDesk{d, term}
}

// program submits a program, and lets the leader assign what it can.
func (d fullDesk) program(user, run string) fsm.Key {
	n := d.task("p.f", func(n *fsm.NewTask) { n.Run, n.Program, n.Limit = run, true, &fsm.Limit{Key: user, Running: 64} })
	d.leader.commit(asked(sentBy(user, submit(n))))
	d.leader.commit()
	return fsm.Key(n.Key)
}

func (d fullDesk) call(user, run string) *fsm.Command {
	return sentBy(user, submit(d.task("p.f", func(n *fsm.NewTask) { n.Run = run })))
}

func (d fullDesk) report(user string, r *fsm.RunReport) {
	d.apply(sentBy(user, &fsm.Command{Kind: &fsm.Command_RunReport{RunReport: r}}))
	d.leader.commit()
}

func (d fullDesk) finishWith(k fsm.Key, fileBytes int64) {
	done := finish(k, 1, time.Second)
	done.GetFinish().Files = []*fsm.File{{Blob: &fsm.Blob{Digest: append(k[:], k[:]...), Size: fileBytes}}}
	d.apply(done)
}

func (d fullDesk) hasDisk(budget int64) {
	if err := d.Heartbeat(&fsm.Heartbeat{NodeBoot: &fsm.NodeBoot{Node: 1, Boot: 1}, DiskBudget: budget}); err != nil {
		d.t.Fatal(err)
	}
	d.leader.commit()
}

func TestUnfetchedResultsHoldBackNewRuns(t *testing.T) {
	for name, release := range map[string]func(d fullDesk, large fsm.Key){
		"fetch": func(d fullDesk, _ fsm.Key) { d.report("ann", &fsm.RunReport{Name: "large", Fetched: true}) },
		"delete": func(d fullDesk, large fsm.Key) {
			d.apply(&fsm.Command{Kind: &fsm.Command_TaskDelete{TaskDelete: &fsm.TaskDelete{Id: large.String()}}})
		},
		"raise the limit": func(d fullDesk, _ fsm.Key) { d.leader.cfg.MaxFileBytes *= 2 },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := leadLevel6(t, Config{MaxFileBytes: 16 << 20})
				large, running := d.program("ann", "large"), d.program("ann", "running")
				d.finishWith(d.program("bob", "secret"), 1<<20)
				d.finishWith(large, 20<<20)
				d.report("ann", &fsm.RunReport{Name: "pool", StartId: 1, Program: &fsm.RunProgram{}})

				held := d.program("ann", "held")
				if got := d.Unplaced(); len(got) > 0 {
					t.Errorf("got %v, want nothing that more nodes would start", got)
				}
				d.is(fsm.Status_STARTED, running, d.program("bob", "other"))
				d.is(fsm.Status_PENDING, held)
				outs := answers(t, d.leader, "wait, ok, ok, ok",
					d.call("ann", "pool"), d.call("ann", "running"), d.call("ann", "unnamed"), d.call("ann", ""))
				for _, got := range []string{outs[0].Message, d.Explain(d.record(held)).Reason} {
					for _, want := range []string{fsm.HeldBack, "21MiB", "ann take 20MiB", "are large.", "--max-finished-file-bytes"} {
						if !strings.Contains(strings.ReplaceAll(got, " MiB", "MiB"), want) || strings.Contains(got, "secret") {
							t.Errorf("got %q, want %q in it, and nothing of bob", got, want)
						}
					}
				}

				release(d, large)
				answers(t, d.leader, "ok", d.call("ann", "pool"))
				d.is(fsm.Status_STARTED, held)
			})
		})
	}
}

// TestResumedProgramPassesHeldOnes: attach follows the latest program, so holding it would lock the earlier results in.
func TestResumedProgramPassesHeldOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := leadLevel6(t, Config{MaxFinished: 1})
		d.finishWith(d.program("ann", "a"), 1)
		d.finishWith(d.program("ann", "b"), 1)
		held := d.program("ann", "c")
		d.is(fsm.Status_STARTED, d.program("ann", "a"))
		d.is(fsm.Status_PENDING, held)
	})
}

func TestRoomFollowsDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := leadLevel6(t, Config{})
		d.finishWith(d.program("ann", "large"), 100<<30)
		if p := d.leader.nextPurge(); p != nil {
			t.Errorf("got the purge %v before any disk is known, want none", p)
		}
		d.hasDisk(190 << 30)
		held := d.program("ann", "held")
		if got := d.Explain(d.record(held)).GetReason(); !strings.Contains(got, "add disk space on node") {
			t.Errorf("got the reason %q, want the disk", got)
		}
		answers(t, d.leader, "ok", d.call("ann", "large"))
		d.hasDisk(130 << 30)
		answers(t, d.leader, "too large, ok", d.call("ann", "large"), d.call("ann", ""))
		d.is(fsm.Status_PENDING, held)
		d.hasDisk(200 << 30)
		d.is(fsm.Status_STARTED, held)
	})
}

func TestFutilePurgesAreRare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := leadLevel6(t, Config{MaxFileBytes: 1})
		d.finishWith(d.program("ann", "large"), 100)
		ended, end := context.WithCancel(t.Context()) // nothing takes the purges from the leader
		end()
		starts, last := 0, time.Time{}
		for range 2 * purgeAgainAfter / upkeepEvery {
			time.Sleep(upkeepEvery)
			if d.leader.startPurges(ended); d.leader.purgedAt != last {
				starts, last = starts+1, d.leader.purgedAt
			}
			synctest.Wait()
		}
		if starts != 2 {
			t.Errorf("got %d purges, want 2", starts)
		}
	})
}
