package scheduler

import (
	"context"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/scheduler/internal/placement"
	"pytasks/scheduler/workflows"
)

// This file has what the leader does for the steps of workflows while it builds entries. Package
// workflows decides which steps run.

const (
	// maxPartsAhead is how many parts of a step may be unfinished at a time. Further parts are
	// created before these run out, so that the nodes stay busy.
	maxPartsAhead = 10_000
	// fewPartsAhead replaces maxPartsAhead while the queue is more than half full, so that other
	// users can submit tasks.
	fewPartsAhead = 100
	// maxNoticeArgs limits the arguments that the leader sends to a node with a new attempt, in
	// bytes, including the results in them. maxNoticeParts limits the length of each list of
	// results.
	maxNoticeArgs, maxNoticeParts = 64 << 10, 100
)

// maxPartsAhead returns how many parts of a step may be unfinished now.
func (t *term) maxPartsAhead(step *fsm.Task) int {
	if reason, _ := t.whyPinned(step); reason != "" || t.workers.shortOfDisk() != nil {
		return 0
	}
	p, maxTasks, maxBytes := t.portions.Queued(step.Owner), int64(t.cfg.MaxQueued), t.cfg.MaxQueuedBytes
	share := fsm.Share(maxTasks, p.Users)
	switch {
	case p.Total.Count >= maxTasks && p.Own.Count >= share,
		p.Total.Bytes >= maxBytes && p.Own.Bytes >= fsm.Share(maxBytes, p.Users):
		return 0
	case p.Total.Count >= maxTasks:
		return int(min(fewPartsAhead, share))
	case p.Total.Count >= maxTasks/2 || p.Total.Bytes >= maxBytes/2:
		return fewPartsAhead
	}
	return maxPartsAhead
}

// whyPinned says why a step may not create parts, "" if it may. While a user's unfinished workflows keep
// too many results, only the newest one continues. So a workflow of any size can end, and so can one that a
// step of an older workflow has started and waits for.
func (t *term) whyPinned(step *fsm.Task) (reason string, newest fsm.Key) {
	if reason, newest = t.pinnedTooMuch(step.Owner); reason != "" && newest == fsm.Key(step.Step.Workflow) {
		return "", newest
	}
	return reason, newest
}

// addFirstSteps starts the steps of a new workflow that wait for nothing, in the entry that creates
// them.
func (t *term) addFirstSteps(e *entry, round *placement.Round, w *fsm.WorkflowStart) {
	if len(w.Key) != len(fsm.Key{}) {
		return
	}
	for i, s := range w.Steps {
		if s.Task == nil || len(s.Step.GetAfter()) > 0 || s.Step.GetEach() != nil || s.Step.GetCondition() != nil ||
			s.Step.GetCache() != nil {
			continue
		}
		key := fsm.Key(w.Key).At(uint32(i) + 1)
		run := &fsm.StepRun{Key: key[:], NodeBoot: round.AssignReady(key[:], s.Task)}
		e.add(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: run}}, origin{})
	}
}

// addNextSteps starts the steps that wait for nothing but this task, in the entry that finishes it.
// That saves a write to the log for each step of a chain. If the task does not succeed after all,
// these commands have no effect.
func (t *term) addNextSteps(e *entry, round *placement.Round, f *fsm.Finish) {
	if f.Error != nil || len(f.Key) != len(fsm.Key{}) {
		return
	}
	if a, _, ok := t.state.CurrentAttempt(fsm.Key(f.Key)); !ok || !a.IsStep {
		return
	}
	for _, c := range workflows.After(t.state, fsm.Key(f.Key)) {
		round.AssignStep(c)
		e.add(&fsm.Command{Kind: &fsm.Command_StepRun{StepRun: c}}, origin{})
	}
}

// addResults puts small results into the arguments of a step. Otherwise, the node would have to
// wait until its own state contains them, which can take 200 ms. If addResults cannot do it, the
// node does.
func (t *term) addResults(ctx context.Context, task *fsm.Task) {
	r := &results.Reader{State: t.state, Blobs: noBlobs{}, MaxParts: maxNoticeParts}
	if filled, err := r.Args(ctx, task, task.Args, maxNoticeArgs); err == nil && task.ArgsBlob == nil {
		task.Args = filled.JSON
		task.Files = append(task.Files[:len(task.Files):len(task.Files)], filled.Files...)
	}
}

// noBlobs implements results.Blobs for callers that cannot wait for large results.
type noBlobs struct{}

func (noBlobs) Load(context.Context, *fsm.Blob) ([]byte, error) { return nil, results.ErrTooLarge }
