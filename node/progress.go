package node

import (
	"context"

	"pytasks/fsm"
)

// withProgress adds the latest progress to the record of a running task. It asks the node that runs the
// task, because the data of thousands of calls would not fit in its heartbeats. If that node does not
// answer, the task keeps what the leader knows.
func (t *taskAPI) withProgress(ctx context.Context, task *fsm.Task) *fsm.Task {
	node := t.state.Node(task.NodeBoot.GetNode())
	if task.Status != fsm.Status_STARTED || task.Parts != nil || node == nil || t.link.FailedFor(node.Id) > 0 {
		return task
	}
	ctx, cancel := context.WithTimeout(ctx, freshTimeout)
	defer cancel()
	request := logRequest{key: fsm.Key(task.Key), attempt: task.Attempt}
	answer, err := t.link.cluster.Call(ctx, node.Id, methodProgress, request.encode())
	p := new(fsm.Progress)
	if err != nil || p.UnmarshalVT(answer) != nil {
		return task
	}
	return task.WithProgress(p)
}

func (c *calls) readProgress(_ context.Context, _ string, body []byte) ([]byte, error) {
	r, err := decodeLogRequest(body)
	if err != nil {
		return nil, err
	}
	if p := c.exec.ProgressOf(r.key, r.attempt); p != nil {
		return p.MarshalVT()
	}
	return nil, fsm.ErrNotFound
}
