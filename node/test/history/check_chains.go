package history

import (
	"fmt"
	"maps"
	"slices"
)

// checkChains finds answers with a task that was deleted, or without the one that has taken its id.
func checkChains(v *view, o Options) (bad []string) {
	for _, number := range slices.Sorted(maps.Keys(v.chains)) {
		var model chain
		for _, op := range v.chains[number] {
			if why := model.apply(op, o.Connected); why != "" {
				bad = append(bad, fmt.Sprintf("id %s: %v: %s", op.Tasks[0].ID, op, why))
				break
			}
		}
	}
	return bad
}

// chain is the model of a reused id: its acknowledged submits and deletes. They come from one client, so they do not
// overlap, and neither do its reads.
type chain struct{ writes []*Op }

// apply adds an operation, and returns why it is not possible, or "".
func (c *chain) apply(op *Op, connected bool) string {
	if op.Kind == Submit || op.Kind == Delete {
		if op.Outcome == OK {
			c.writes = append(c.writes, op)
		} else if slices.Contains([]string{"id_taken", "not_found", "unfinished"}, op.Code) {
			return "the client had seen that the id was free, or its task finished"
		}
	}
	r := op.Record
	if r == nil || len(c.writes) == 0 {
		return ""
	}
	if op.Kind == Submit && r.N == 0 && r.Result == "" { // the node could not wait, and has sent only id and status
		return ""
	}
	last := c.writes[len(c.writes)-1]
	if r.Status == Absent {
		if last.Kind == Submit && op.Consistency != Stale {
			return fmt.Sprintf("it misses the task of %v", last)
		}
		return ""
	}
	shown := slices.IndexFunc(c.writes, func(w *Op) bool { return w.Kind == Submit && w.Tasks[0].N == r.N })
	if shown < 0 || r.Status == "SUCCESS" && r.Result != ResultOf(r.N) {
		return "no task with this id has these arguments and this result"
	}
	for _, w := range c.writes[shown+1:] {
		if op.Consistency == Linearizable || op.Consistency != Stale && (connected || w.Node == op.Node) {
			return fmt.Sprintf("it shows a deleted task after %v", w)
		}
	}
	return ""
}
