package results

import (
	"errors"

	"pytasks/fsm"
)

// ErrPartsGone means that a part which may have succeeded is no longer kept.
var ErrPartsGone = errors.New("some of its parts are no longer kept, so parts that succeeded would run again; " +
	"to run all of its parts, rerun the workflow from this step")

// EachSucceeded calls visit for each part that had succeeded when a run of a step ended, including those
// that the run took over from earlier ones. run is the key of the step's task. visit may be nil.
func EachSucceeded(s State, run fsm.Key, visit func(part *fsm.Task)) error {
	var runs []*fsm.StepParts // newest first
	var created uint32
	for key := run[:]; key != nil; {
		t, err := s.TaskByKey(fsm.Key(key))
		if err != nil {
			return err
		}
		if t == nil {
			return ErrPartsGone
		}
		runs, created, key = append(runs, t.Parts), max(created, t.Parts.GetCreated()), t.Parts.GetEarlier()
	}
	for i := range created {
		part, err := lastRunOf(s, runs, i)
		if err != nil {
			return err
		}
		if part.Status == fsm.Status_SUCCESS && visit != nil {
			visit(part)
		}
	}
	return nil
}

// lastRunOf returns the newest task of a part. A run has no task for a part only if the part succeeded
// before, so any other gap is a record that was deleted.
func lastRunOf(s State, runs []*fsm.StepParts, part uint32) (*fsm.Task, error) {
	hasGap := false
	for _, run := range runs {
		if part >= run.GetCreated() {
			continue
		}
		t, err := s.TaskByKey(fsm.Key(run.FirstKey).At(part))
		switch {
		case err != nil:
			return nil, err
		case t == nil:
			hasGap = true
		case hasGap && t.Status != fsm.Status_SUCCESS:
			return nil, ErrPartsGone
		default:
			return t, nil
		}
	}
	return nil, ErrPartsGone
}
