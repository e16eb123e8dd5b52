package scheduler

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"pytasks/fsm"
)

// No purge deletes the unfetched results of named runs. When they fill a limit, this file holds back the new named
// runs of the users who have more than their share. A run that has begun goes on, because it must end to be fetched.

// maxPromisedRuns limits the runs with promised results that a user has, because all runs are in memory.
const maxPromisedRuns = 10_000

// room is one limit for promised results.
type room struct {
	limit  int64 // 0 means unlimited
	amount func(fsm.Usage) int64
	text   func(int64) string
	flag   string // that sets it; "" if a disk does
}

func taskCount(u fsm.Usage) int64   { return u.Count }
func recordBytes(u fsm.Usage) int64 { return u.Bytes }
func fileBytes(u fsm.Usage) int64   { return u.FileBytes }
func countText(n int64) string      { return strconv.FormatInt(n, 10) + " tasks" }

// fullRoom returns a limit that promised results exceed while a user has more than a share of it, nil if there is
// none. With isLast, it checks only whether they are about to fill the disk.
func (t *term) fullRoom(owner string, isLast bool) *room {
	p, runs := t.state.Promised(owner)
	if runs == 0 {
		return nil
	}
	var rooms []room
	// A budget is too low while a write waits for room, which must not end a run.
	if budget, node := t.workers.smallestBudget(); node != "" && !(isLast && budget.isTight) {
		files, records := budget.bytes/filesPart+1, t.recordLimit(budget)
		if isLast {
			files, records = files+files/2, records+records/2
		}
		rooms = []room{{files, fileBytes, fsm.RoundSize, ""}, {records, recordBytes, fsm.RoundSize, ""}}
	}
	if !isLast {
		rooms = append(rooms, room{t.cfg.MaxFileBytes, fileBytes, fsm.RoundSize, "--max-finished-file-bytes"},
			room{t.cfg.MaxFinishedBytes, recordBytes, fsm.RoundSize, "--max-finished-bytes"},
			room{int64(t.cfg.MaxFinished), taskCount, countText, "--max-finished"})
	}
	for _, r := range rooms {
		if r.limit > 0 && r.amount(p.Total) > r.limit && r.amount(p.Own) > fsm.Share(r.limit, p.Users) {
			return &r
		}
	}
	if runs >= maxPromisedRuns && !isLast {
		return &room{amount: recordBytes}
	}
	return nil
}

// whyFull says whose results fill a room, and what to do. It names nothing of other users.
func (t *term) whyFull(owner string, r *room) string {
	p, runs := t.state.Promised(owner)
	user, raise := cmp.Or(owner, "this user"), ""
	text := fmt.Sprintf("%s has %d runs with unfetched results, and the limit is %d", user, runs, maxPromisedRuns)
	if r.limit > 0 {
		if raise = " Or raise " + r.flag + " on all nodes."; r.flag == "" {
			_, node := t.workers.smallestBudget()
			raise = " Or add disk space on node " + node + "."
		}
		text = fmt.Sprintf("unfetched results take %s, and there is room for %s. Those of %s take %s",
			r.text(r.amount(p.Total)), r.text(r.limit), user, r.text(r.amount(p.Own)))
	}
	return fmt.Sprintf("%s; the largest runs are %s. Fetch a run with `pytasks runs attach NAME` if it was submitted, "+
		"or else by starting its program again. Or delete its results with `pytasks task rm --run NAME`.%s",
		text, strings.Join(t.state.LargestPromised(owner, 3, r.amount), ", "), raise)
}

// checkPromises is checkLimits for the tasks of named runs. A new program is accepted, and waits: see holdOf.
func (t *term) checkPromises(a admission) *fsm.Outcome {
	owner, checked := a.actor.GetUser(), ""
	for _, n := range a.Tasks {
		if n.Run == "" || n.Run == checked {
			continue
		}
		full := t.fullRoom(owner, false)
		if checked = n.Run; full == nil {
			return nil
		}
		run, _ := t.state.Run(owner, n.Run)
		if n.Program && !t.state.IsPromised(owner, n.Run) || !n.Program && (run == nil || run.Starts == 0) {
			continue
		}
		if !n.Program && len(run.FirstKey) == 0 {
			return &fsm.Outcome{Code: fsm.Code_QUEUE_FULL, Message: "This run is " + fsm.HeldBack + t.whyFull(owner, full)}
		}
		// A full disk would stop all users. Waiting could take for ever, because this run may be what fills it.
		if last := t.fullRoom(owner, true); last != nil {
			return &fsm.Outcome{
				Code: fsm.Code_QUEUE_FULL, TooLarge: true, Message: "This run cannot go on, because " + t.whyFull(owner, last),
			}
		}
	}
	return nil
}

// holdOf returns the room that a submitted program waits for, nil if it may start. task may be nil.
func (t *term) holdOf(task *fsm.Task) *room {
	if !task.GetProgram() || task.Attempt > 0 || task.Status.Final() {
		return nil
	}
	if full := t.fullRoom(task.Owner, false); full != nil && !t.state.IsPromised(task.Owner, task.Run) {
		return full
	}
	return nil
}

// isHeld is holdOf for a pending task.
func (t *term) isHeld(p fsm.PendingTask) bool {
	if p.LimitKey == "" { // every program has one
		return false
	}
	task, _ := t.state.TaskByKey(p.Key) // Apply reports a damaged record
	return t.holdOf(task) != nil
}
