package backend

import (
	"context"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
)

// startWait is how long Started waits for an assignment.
const startWait = 250 * time.Millisecond

// Started implements httpapi.OpenTasks.
func (t *Tasks) Started(ctx context.Context, id string) (*fsm.Task, error) {
	applied := t.State.Applied()
	task, err := t.State.Task(id)
	if task.GetStatus() != fsm.Status_STARTED {
		task, err = t.record(ctx, id, httpapi.Default)
	}
	if err != nil || task.Status == fsm.Status_STARTED {
		return task, err
	}
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	for task.Status != fsm.Status_STARTED && !task.Status.Final() && t.State.WaitApplied(ctx, applied+1) == nil {
		applied = t.State.Applied()
		if newer, err := t.State.Task(id); err == nil {
			task = newer
		}
	}
	if _, isKnown := t.Cluster.Leader(); !isKnown && ctx.Err() != nil { // another node may know more
		return nil, fsm.ErrNoLeader
	}
	return task, nil
}

// Send implements httpapi.OpenTasks.
func (t *Tasks) Send(ctx context.Context, task *fsm.Task, r *fsm.OpenRequest) (*fsm.OpenReply, error) {
	node := t.State.Node(task.NodeBoot.GetNode())
	if node == nil {
		return nil, fsm.ErrNotFound
	}
	r.Key, r.Attempt = task.Key, task.Attempt
	body, err := r.MarshalVT()
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, logCallTimeout)
	defer cancel()
	if body, err = t.Cluster.Call(ctx, node.Id, methodSend, body); err != nil {
		return nil, err
	}
	reply := new(fsm.OpenReply)
	return reply, reply.UnmarshalVT(body)
}

func (t *Tasks) localSend(ctx context.Context, _ string, body []byte) ([]byte, error) {
	r := new(fsm.OpenRequest)
	if err := r.UnmarshalVT(body); err != nil {
		return nil, err
	}
	return t.Executor.Send(ctx, r).MarshalVT()
}
