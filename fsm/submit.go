package fsm

import (
	"bytes"
	"slices"

	"pytasks/fsm/internal/ready"
)

// maxNameLen limits custom ids and Idempotency-Keys, in bytes. The API allows less. bbolt refuses
// keys above 32 KiB, and that would stop all nodes.
const maxNameLen = 1024

func (a *applier) submit(c *Submit) (*Outcome, error) {
	if len(c.IdempotencyKey) > maxNameLen {
		return &Outcome{Code: Code_INVALID}, nil
	}
	idempotencyKey, owner := a.scopedKey(c.IdempotencyKey), a.taskOwner()
	if out, err := a.storedAnswer(idempotencyKey, c.BodyHash); out != nil || err != nil {
		return out, err
	}
	ids := make([]string, len(c.Tasks))
	tasks := make([]*Task, len(c.Tasks))
	var names map[string]bool
	for i, n := range c.Tasks {
		if len(n.Key) != len(Key{}) || len(n.CustomId) > maxNameLen || !n.validInput() {
			return &Outcome{Code: Code_INVALID}, nil
		}
		old, err := a.task(Key(n.Key))
		if err != nil {
			return nil, err
		}
		if old != nil { // the same command, applied again
			return a.alreadyApplied(c)
		}
		if n.CustomId != "" {
			if out, err := a.checkCustomID(c, n, owner, names); out != nil || err != nil {
				return out, err
			}
			if names == nil {
				names = map[string]bool{}
			}
			names[n.CustomId] = true
		}
		if !n.validNeeds() {
			return &Outcome{Code: Code_INVALID}, nil
		}
		if !a.releaseInstalled(n) {
			return &Outcome{Code: Code_NO_PACK}, nil
		}
		tasks[i] = a.newTask(n, owner)
		ids[i] = tasks[i].ID()
	}
	a.changes.Tasks = slices.Grow(a.changes.Tasks, len(tasks))
	for _, t := range tasks {
		a.enqueue(nil, t)
		if t.CustomId != "" {
			k := Key(t.Key)
			a.mem.names.put(t.CustomId, &k)
		}
	}
	out := &Outcome{Ids: ids}
	if len(tasks) > 0 {
		out.Status = tasks[0].Status
	}
	return out, a.rememberKey(idempotencyKey, c.BodyHash, c.KeepKeyMs, ids)
}

// enqueue stores a task at the end of the queue. old is its previous record, nil for a new task. If
// the task has just become ready, and there is a cached result for it, it ends at once: see
// useCache.
func (a *applier) enqueue(old, t *Task) {
	a.lastOrder++
	t.Order = a.lastOrder
	a.follow(t)
	if t.Status == Status_PENDING && old.GetStatus() != Status_RETRY {
		a.keepError(a.useCache(t))
	}
	a.putTask(old, t)
}

// rememberKey stores the answer to a request with an Idempotency-Key. Without one, key is "".
func (a *applier) rememberKey(key string, hash []byte, keepMs int64, ids []string) error {
	if key == "" {
		return nil
	}
	if old, err := a.mem.keys.get(a.State, key); err != nil {
		return err
	} else if old != nil { // it has expired, and gets a new expiry time
		a.mem.keyExpiries.delete(expiryKey(old.ExpiresMs, key))
		a.keyStats.remove(key, old.SizeVT())
	}
	r := &IdempotencyRecord{BodyHash: hash, Ids: ids, ExpiresMs: a.now + keepMs}
	a.mem.keys.put(key, r)
	a.keyStats.add(key, r.SizeVT(), r.ExpiresMs)
	return nil
}

// RepeatedSubmit returns the outcome of a Submit that was applied before, or whose custom id or
// Idempotency-Key is in use. It returns nil if the Submit is new. The tasks of a Submit are queued
// together, so it is enough to check the first one. The leader calls RepeatedSubmit before it
// applies a limit, because tasks that are already queued need no room.
func (s *State) RepeatedSubmit(c *Command) (*Outcome, error) {
	if s.IsExcerpt() {
		return nil, ErrNoLog
	}
	submit := c.GetSubmit()
	s.mu.RLock()
	defer s.mu.RUnlock()
	a := &applier{State: s, actor: c.Actor}
	out, err := a.storedAnswer(a.scopedKey(submit.GetIdempotencyKey()), submit.GetBodyHash())
	if out != nil || err != nil || len(submit.GetTasks()) == 0 || len(submit.Tasks[0].Key) != len(Key{}) {
		return out, err
	}
	first := submit.Tasks[0]
	if old, err := a.task(Key(first.Key)); err != nil {
		return nil, err
	} else if old != nil {
		return a.alreadyApplied(submit)
	}
	if first.CustomId == "" {
		return nil, nil
	}
	return a.checkCustomID(submit, first, a.taskOwner(), nil)
}

// storedAnswer returns the first answer to a request with an Idempotency-Key, nil if the key is new
// or has expired.
func (a *applier) storedAnswer(key string, hash []byte) (*Outcome, error) {
	if key == "" {
		return nil, nil
	}
	r, err := a.mem.keys.get(a.State, key)
	if err != nil || r == nil || r.ExpiresMs <= a.now {
		return nil, err
	}
	if !bytes.Equal(r.BodyHash, hash) {
		return &Outcome{Code: Code_KEY_REUSED}, nil
	}
	return a.existing(r.Ids)
}

// alreadyApplied returns the outcome of a Submit that was applied before.
func (a *applier) alreadyApplied(c *Submit) (*Outcome, error) {
	ids := make([]string, len(c.Tasks))
	for i, n := range c.Tasks {
		if ids[i] = n.CustomId; n.CustomId == "" {
			ids[i] = Key(n.Key).String()
		}
	}
	return a.existing(ids)
}

// checkCustomID returns an outcome if a custom id is in use, or else nil. If the owner repeats the
// request for a single task, the outcome is the same as before. Otherwise it is ID_TAKEN.
func (a *applier) checkCustomID(c *Submit, n *NewTask, owner string, seen map[string]bool) (*Outcome, error) {
	taken := &Outcome{Code: Code_ID_TAKEN, Ids: []string{n.CustomId}}
	if seen[n.CustomId] {
		return taken, nil
	}
	old, err := a.taskByID(n.CustomId)
	if err != nil || old == nil {
		return nil, err
	}
	same := old.CustomId == n.CustomId && old.Owner == owner && old.Type == n.Type && old.wasSubmittedWith(n)
	if len(c.Tasks) == 1 && same {
		return a.existing([]string{n.CustomId})
	}
	return taken, nil
}

// existing returns the outcome of a repeated command, whose tasks or workflow exist already.
func (a *applier) existing(ids []string) (*Outcome, error) {
	out := &Outcome{Ids: ids}
	if len(ids) == 0 {
		return out, nil
	}
	t, err := a.taskByID(ids[0])
	if t != nil || err != nil {
		out.Status = t.GetStatus()
		return out, err
	}
	if key, ok := ParseKey(ids[0]); ok {
		w, err := a.workflow(key)
		out.Status = w.GetStatus()
		return out, err
	}
	return out, nil
}

// assignAtOnce assigns a task that has just become ready to b, the node that the leader has chosen,
// if any. Tasks with a limit first wait for their turn, and tasks with a cache may get a result
// without running.
func (a *applier) assignAtOnce(t *Task, ty *ready.Type, b *NodeBoot) {
	if a.canAssign(b) && !t.IsOver(a.now) && t.Limit == nil && !ty.Limited() && t.Cache == nil {
		t.assign(a.clock(), b)
	}
}

// canAssign reports whether b is the current boot of a node that takes tasks.
func (a *applier) canAssign(b *NodeBoot) bool {
	n := a.nodes[b.GetNode()]
	return n != nil && n.Boot == b.Boot && n.AcceptsTasks()
}
