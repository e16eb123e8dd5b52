package fsm

import (
	"context"
	"errors"
	"slices"
	"testing"
)

// deleteWorkflow deletes the workflow as a request does, and returns how many commands that took. It calls
// before ahead of each command.
func (m *machine) deleteWorkflow(before func()) (commands int) {
	m.t.Helper()
	w, err := m.Workflow(wf.String())
	if err != nil {
		m.t.Fatalf("%v", err)
	}
	err = m.DeleteWorkflow(context.Background(), w, func(_ context.Context, c *Command) (*Outcome, error) {
		before()
		commands++
		return m.gives(Code_OK, c), nil
	})
	if err != nil {
		m.t.Fatalf("%v", err)
	}
	return commands
}

// hasNothing checks that the workflow and all tasks are gone.
func (m *machine) hasNothing() {
	m.t.Helper()
	if _, err := m.Workflow(wf.String()); !errors.Is(err, ErrNotFound) {
		m.t.Errorf("the workflow still exists: %v", err)
	}
	if page, err := m.List(Filter{}); err != nil || len(page.Tasks) > 0 {
		m.t.Errorf("%d tasks are left, want none: %v", len(page.Tasks), err)
	}
}

// purgeOldest lets a purge look at the oldest records, until it has seen so many tasks.
func (m *machine) purgeOldest(tasks uint32) {
	m.t.Helper()
	m.clock++
	m.ok(purge(&Purge{Limit: tasks}))
}

// isPurged checks that a task has no record.
func (m *machine) isPurged(key Key) {
	m.t.Helper()
	if t, err := m.TaskByKey(key); t != nil || err != nil {
		m.t.Fatalf("task %s was not purged: %v", key, err)
	}
}

// TestDeleteWorkflowAfterPurge checks that a deletion finds the parts of a step that is gone. A purge moves the
// results of a running workflow behind all others, so a part can outlive its step.
func TestDeleteWorkflowAfterPurge(t *testing.T) {
	m, first := workflowMachine(t), Key{0: 10}
	m.ok(levelRaise(Level3), workflow(newStep("map"), newStep("join", 0)), runParts(stepTask(0), first, 4, 0, 4))
	for i := range uint32(3) {
		m.run(first.At(i), true)
	}
	m.ok(submit(task(1, at(place(1, 1)))), finish(k(1), 1, "1"))
	m.run(first.At(3), true)
	m.purgeOldest(4)
	m.ok(runStep(stepTask(1)))
	m.run(stepTask(1), true)
	m.ok(submit(task(2, at(place(1, 1)))), finish(k(2), 1, "1"))
	m.purgeOldest(1)
	m.isPurged(stepTask(0))
	m.is(success, 1, first.At(2))

	// These have higher keys, so the search finds the parts on its second page.
	others := make([]*NewTask, maxScan)
	for i := range others {
		others[i] = &NewTask{Key: Key{0: 11}.At(uint32(i)).Bytes(), Type: "test.f"}
	}
	for batch := range slices.Chunk(others, 5000) {
		m.ok(submit(batch...))
	}
	if commands := m.deleteWorkflow(func() {}); commands != 2 {
		t.Errorf("the deletion took %d commands, want one for the references and one for the search", commands)
	}
	if _, err := m.Workflow(wf.String()); !errors.Is(err, ErrNotFound) || m.Counts().Finished != 1 {
		t.Errorf("got %v and %d finished tasks, want no workflow and one task", err, m.Counts().Finished)
	}
	m.is(success, 1, k(2))
}

// TestDeleteWorkflowDuringPurge checks that a deletion goes on when a purge takes the workflow first. Cancelled
// parts end after their workflow, so they outlive it.
func TestDeleteWorkflowDuringPurge(t *testing.T) {
	m, first := workflowMachine(t), Key{0: 10}
	m.ok(levelRaise(Level3), workflow(newStep("map")), runParts(stepTask(0), first, 2, 0, 2), cancelWorkflow(), tick(1))
	m.deleteWorkflow(func() {
		m.purgeOldest(1)
		m.isPurged(stepTask(0))
		m.is(revoked, 0, first)
		m.is(pending, 0, first.At(1))
	})
	m.hasNothing()
}

// TestDeleteLargeWorkflow checks that a workflow stays until the last command of its deletion.
func TestDeleteLargeWorkflow(t *testing.T) {
	const parts = 2*MaxDeleted + 1
	m := workflowMachine(t)
	m.ok(levelRaise(Level3), workflow(newStep("map")), runParts(stepTask(0), Key{0: 10}, parts, 0, parts), cancelWorkflow())
	if commands := m.deleteWorkflow(func() { m.ends(revoked, revoked) }); commands != 3 {
		t.Errorf("the deletion took %d commands, want 3", commands)
	}
	m.hasNothing()
}
