package storage

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"

	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/taskpacks"
)

// A program may pass more large values in an hour than the quota for uploads allows. It does not know
// that they are files, so it cannot use fewer. This file lets it go on: when the quota is full, values
// whose tasks have finished make room, and until then the program waits.

const (
	// betweenTasks is how long a program may have no tasks while it waits for room. In that time, it can
	// submit those for the values that it has sent.
	betweenTasks = 10 * time.Second
	// sameWait is the longest pause between the tries of a program that waits for room.
	sameWait = time.Minute
	// plenty is twice what a program has on its way at a time, in bytes.
	plenty = 128 << 20
)

// usedValues has the values that tasks have taken and finished with during the last keepUpload. It is not
// replicated, so a node that has restarted knows fewer. The zero value has none.
type usedValues struct {
	mu     sync.Mutex
	owners map[string]*ownValues // guarded by mu
}

// ownValues are the used values of one user.
type ownValues struct {
	order    list.List // of usedValue, the oldest first
	byDigest map[blob.Digest]*list.Element
	latest   time.Time // when a task last finished with one, or the user began to wait for room
	asked    time.Time // when the user last asked for room in vain
}

type usedValue struct {
	digest blob.Digest
	size   int64
	at     time.Time
}

func (o *ownValues) remove(d blob.Digest) {
	if e := o.byDigest[d]; e != nil {
		o.order.Remove(e)
		delete(o.byDigest, d)
	}
}

// of returns the values of a user. mu is held.
func (u *usedValues) of(owner string) *ownValues {
	if u.owners == nil {
		u.owners = map[string]*ownValues{}
	}
	if u.owners[owner] == nil {
		u.owners[owner] = &ownValues{byDigest: map[blob.Digest]*list.Element{}}
	}
	return u.owners[owner]
}

// add records the values in the arguments of a finished task.
func (u *usedValues) add(t *fsm.Task) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, f := range t.Files {
		if f.Type != taskpacks.ValueType {
			continue
		}
		o := u.of(t.Owner)
		o.latest = time.Now()
		d := blob.Digest(f.Blob.Digest)
		o.remove(d)
		o.byDigest[d] = o.order.PushBack(usedValue{d, f.Blob.Size, o.latest})
	}
}

// forget removes a value that its owner is about to use again.
func (u *usedValues) forget(owner string, d blob.Digest) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if o := u.owners[owner]; o != nil {
		o.remove(d)
	}
}

// takeOldest removes the value that a user has not used for the longest time. It returns nil if there is none.
func (u *usedValues) takeOldest(owner string) *fsm.Blob {
	u.mu.Lock()
	defer u.mu.Unlock()
	o := u.owners[owner]
	if o == nil || o.order.Len() == 0 {
		return nil
	}
	v := o.order.Front().Value.(usedValue)
	o.remove(v.digest)
	return &fsm.Blob{Digest: v.digest[:], Size: v.size}
}

// maySubmitSoon reports whether a user who has no room should try again, although they have no tasks.
func (u *usedValues) maySubmitSoon(owner string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	o := u.of(owner)
	if time.Since(o.asked) > sameWait {
		o.latest = time.Now()
	}
	o.asked = time.Now()
	return time.Since(o.latest) < betweenTasks
}

// expire removes the values whose uploads have ended by themselves.
func (u *usedValues) expire() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for owner, o := range u.owners {
		for e := o.order.Front(); e != nil && time.Since(e.Value.(usedValue).at) > keepUpload; e = o.order.Front() {
			o.remove(e.Value.(usedValue).digest)
		}
		if time.Since(o.latest) > keepUpload {
			delete(u.owners, owner)
		}
	}
}

// quotaBusy refuses a value for which there will be room when tasks have finished.
func quotaBusy(what string) error {
	return &refusal{"too_many_requests", "The large arguments of unfinished tasks fill " + what + ". " +
		"There is room again when some of them have finished."}
}

// HasPlenty reports whether size bytes leave plenty of room in the quota of the actor in ctx, and on the disk. Only then
// may a program send values out of order. Otherwise, those of later tasks could take the room that the next task needs.
func (f *Files) HasPlenty(ctx context.Context, size int64) bool {
	size += plenty
	return (f.Quota == nil || f.Quota.check(fsm.ActorFrom(ctx).GetUser(), size) == nil) &&
		f.blobs.cfg.Disk.Budget() > size && !f.blobs.isCrowded(size)
}

// MakeRoom makes sure that a file of this size fits into the quota of the actor in ctx. If necessary, it ends
// the uploads of values that tasks have finished with. Those stay as long as their tasks. If mayWait is set
// and more tasks will finish, the error has the code too_many_requests instead of upload_quota.
func (f *Files) MakeRoom(ctx context.Context, size int64, mayWait bool) error {
	q, owner := f.Quota, fsm.ActorFrom(ctx).GetUser()
	if q == nil || f.state.Level() < fsm.Level3 {
		return nil
	}
	size = max(size, fsm.MinUploadSize)
	if mayWait && f.blobs.isCrowded(size) && q.TasksHaveFiles != nil && q.TasksHaveFiles(owner) {
		return quotaBusy("half of the disk") // the other half is for their results
	}
	for {
		refused, _ := errors.AsType[*quotaError](q.check(owner, size))
		if refused == nil {
			return nil
		}
		if perUser, total := q.Limits(); size > min(perUser, total) {
			return refused
		}
		value := f.blobs.used.takeOldest(owner)
		if value == nil {
			if mayWait && (q.TasksHaveFiles != nil && q.TasksHaveFiles(owner) || f.blobs.used.maySubmitSoon(owner)) {
				return quotaBusy("the quota for uploads (" + refused.flag + ")")
			}
			return refused
		}
		end := &fsm.FilePut{Blob: value, End: true}
		if _, err := f.queue.Do(ctx, &fsm.Command{Kind: &fsm.Command_FilePut{FilePut: end}}); err != nil {
			return err
		}
		if err := f.blobs.cfg.Cluster.CatchUp(ctx); err != nil { // the quota reads this node's state
			return err
		}
	}
}
