package fsm

import (
	"crypto/sha256"
	"strings"
)

// A task is aborted if it fails or is revoked without its code having reported that. If it has OnAbort, the same
// command then queues its handler. A task finishes only once, so it gets one handler at most.

// valid reports whether h can be the handler of a task of this type. nil is valid.
func (h *OnAbort) valid(taskType string) bool {
	return h == nil || len(h.Type) <= maxNameLen && PackOf(h.Type) == PackOf(taskType) &&
		validWhere(h.Where) && h.Resources.valid() && validLostAfter(h.LostAfterMs)
}

func (h *OnAbort) clone() *OnAbort {
	if h == nil {
		return nil
	}
	return &OnAbort{
		Type: strings.Clone(h.Type), TimeoutMs: h.TimeoutMs, Retry: h.Retry, Where: strings.Clone(h.Where),
		Resources: h.Resources.clone(), RunsCode: h.RunsCode, Protected: h.Protected, LostAfterMs: h.LostAfterMs,
	}
}

// isAborted reports whether the current command aborts t, which has just finished.
func (a *applier) isAborted(t *Task) bool {
	reported := t.Reason == ReasonError || t.Reason == ReasonPanic
	return t.Status != Status_SUCCESS && (!reported || a.command.GetFinish().GetAborted())
}

// queueHandlers queues the handlers of the tasks that the current command has aborted. It runs after the
// command, when it is clear which releases remain. A handler takes the room of its parent, so the limits of the
// queue do not apply.
func (a *applier) queueHandlers() {
	aborted := a.aborted
	a.aborted = nil
	for _, parent := range aborted {
		release, ok := a.handlerRelease(parent)
		if !ok {
			continue
		}
		h, key := parent.OnAbort, a.handlerKey(parent)
		ty := a.index.ready.Intern(h.Type, release)
		a.enqueue(nil, &Task{
			Key: key[:], Type: ty.Name, Release: ty.Release, Latest: parent.Latest, Status: Status_PENDING,
			TimeoutMs: h.TimeoutMs, Retry: h.Retry, Where: h.Where, Resources: h.Resources, LostAfterMs: h.LostAfterMs,
			Args: parent.Args, ArgsBlob: parent.ArgsBlob, Files: parent.Files, Tagged: parent.Tagged,
			Owner: parent.Owner, OwnerEpoch: parent.OwnerEpoch, Priority: parent.Priority, CreatedMs: a.clock(),
			Trace: parent.Trace, Parent: parent.ID(), RunsCode: h.RunsCode || parent.RunsCode, Protected: h.Protected,
			After: []string{parent.ID()}, // keeps the parent's record, which the handler reads
		})
	}
}

// handlerRelease returns the release for the handler of a task: its own, or else the current one. ok is false if
// the pack is being removed, so that no code is left to run.
func (a *applier) handlerRelease(t *Task) (release string, ok bool) {
	p := a.packs[PackOf(t.Type)]
	if r := p.find(t.Release); t.Release == "" || r != nil && !r.Removing {
		return t.Release, true
	}
	release = p.releaseToFollow()
	return release, release != ""
}

// handlerKey returns a UUIDv7 with the current time, on which lists rely. Apply has no random numbers, so the
// rest is a hash.
func (a *applier) handlerKey(parent *Task) Key {
	sum := sha256.Sum256(append(u64(a.lastOrder), parent.Key...))
	key := firstKey(a.clock())
	copy(key[6:], sum[:])
	key[6], key[8] = key[6]&0x0f|0x70, key[8]&0x3f|0x80 // version and variant
	return key
}
