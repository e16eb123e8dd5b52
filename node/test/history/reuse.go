package history

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
)

// This file has chains. In a chain, one client submits a task, waits for it, deletes it, and uses its id for the next
// task. So an id stands for several tasks, and only checkChains looks at these operations.

// maxUses is the largest number of tasks in a chain.
const maxUses = 4

// reuseID runs a chain. It gives up after a write that was not acknowledged, so that it always knows the current task.
func (k *worker) reuseID(ctx context.Context) {
	k.chain++
	id, n := "", k.node()
	if k.rng.IntN(2) == 0 { // otherwise, the first task gets a generated id
		id = fmt.Sprintf("%s-chain-%d", k.load.cfg.Name, k.chain)
	}
	next := func() Node { // mostly the same node
		if k.rng.IntN(4) == 0 {
			n = k.node()
		}
		return n
	}
	for range 2 + k.rng.IntN(maxUses-1) {
		task := Task{ID: id, N: k.load.ids.newNumbers(1)[0], Func: workFunc}
		body, _ := json.Marshal(taskBody{Type: task.Func, ID: id, Args: map[string]int{"n": task.N}, Tags: []string{}})
		op, _ := k.submit(ctx, next(), &request{tasks: []Task{task}, body: body}, time.Duration(k.rng.IntN(2))*time.Second)
		if id = op.Tasks[0].ID; op.Outcome != OK {
			return
		}
		k.readAnyhow(ctx, next(), id)
		if op, _ := k.read(ctx, next(), id, "", 2*time.Second); op.Outcome != OK || !op.Record.Final() {
			return
		}
		// Give the followers time to apply the task's end, or they have no result that could be outdated.
		pause(ctx, time.Duration(k.rng.IntN(400))*time.Millisecond)
		if ctx.Err() != nil || k.delete(ctx, next(), id).Outcome != OK {
			return
		}
		if k.rng.IntN(2) == 0 {
			k.readAnyhow(ctx, next(), id)
		}
	}
}

// delete deletes a finished task.
func (c *client) delete(ctx context.Context, n Node, id string) Op {
	op := c.begin(Delete, n)
	op.Tasks = []Task{{ID: id}}
	a := c.do(ctx, http.MethodDelete, n.URL+"/task/"+id, nil, "")
	op.Outcome = a.outcome()
	c.end(&op, a)
	return op
}
