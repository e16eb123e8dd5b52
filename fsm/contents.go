package fsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"

	"pytasks/fsm/internal/ready"
	"pytasks/fsm/store"
)

// contents is a store and everything that the state keeps in memory about it. A restore replaces all of it.
type contents struct {
	db  *store.DB
	mem *memtable

	index         *index
	nodes         map[uint32]*Node // by number, also removed ones
	nodeIndex     nodeIndex
	packs         map[string]*Pack           // by name
	users         map[string]*User           // by name
	schedules     map[string]*Schedule       // by name
	scheduleList  []*Schedule                // the same, sorted by name
	workflows     map[Key]*Workflow          // those that have not finished
	workflowBytes int64                      // see Workflow.listBytes; of those that have not finished
	workflowsOf   map[string]*ownerWorkflows // the same by owner
	limits        map[string]*TypeLimit      // by task type, "pack.*" or "*"
	auth          authState
	auditBytes    [auditClasses]int64 // size of each class
	events        eventState
	finished      finishedStats
	uploads       *uploads
	keyStats      idempotencyStats

	applied     uint64
	storedIndex uint64 // index of the last log entry that the store includes
	now         int64  // the cluster's time, see Now
	clockOffset int64  // see ClockOffset
	lastOrder   uint64 // Task.Order of the newest task
	newestKey   Key    // no task key in the store is higher
}

// load reads the parts of db that the state keeps in memory. It returns a function that switches
// the state to db and these parts. Open calls that function at once, and a restore calls it with mu
// held.
func (s *State) load(db *store.DB) (use func(), err error) {
	mem := newMemtable()
	c := &contents{db: db, mem: mem, index: newIndex(ready.New(mem.rates.put)), uploads: newUploads()}
	var level uint32
	err = db.View(func(tx store.Tx) error {
		m := readMeta(tx)
		c.applied, c.storedIndex, c.lastOrder = m.applied, m.applied, m.lastOrder
		c.now, c.clockOffset, c.events.gone, level = m.now, m.clockOffset, m.eventsGone, m.level
		if err := checkLevel(level); err != nil {
			return err
		}
		for _, load := range []func(store.Tx) error{
			c.loadLimits, c.loadTasks, c.loadWorkflows, c.loadFinished, c.loadAwaited,
			c.loadRecords, c.loadAuth, c.loadAudits, c.loadEvents, c.loadKeys,
		} {
			if err := load(tx); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read state %s: %w", db.Path(), err)
	}
	return func() {
		s.contents = *c
		s.level.Store(level)
	}, nil
}

// loadTasks adds the unfinished tasks to the index.
func (c *contents) loadTasks(tx store.Tx) error {
	for _, name := range [][]byte{bucketLive, bucketDone} {
		if k, _ := tx.Bucket(name).Cursor().Last(); bytes.Compare(k, c.newestKey[:]) > 0 {
			c.newestKey = Key(k)
		}
	}
	err := tx.Bucket(bucketLive).Each(func(_, v []byte) error {
		t, err := decodeTask(v)
		if err == nil {
			c.index.set(t)
			if len(t.After) > 0 {
				c.index.addWaiter(t)
			}
			c.uploads.countTask(t, 1)
			c.index.tasks[Key(t.Key)].inStore = true
		}
		return err
	})
	if err == nil {
		c.index.countFailedParts(tx)
	}
	return err
}

// loadWorkflows reads the workflows that have unfinished steps.
func (c *contents) loadWorkflows(tx store.Tx) error {
	c.workflows, c.workflowsOf = map[Key]*Workflow{}, map[string]*ownerWorkflows{}
	for k := range c.index.steps {
		w, err := c.mem.workflows.read(tx, k)
		if w == nil {
			return cmp.Or(err, store.Damaged("workflow %s has unfinished steps, but no record", k))
		}
		c.workflows[k] = w
		c.countWorkflow(w, 1)
	}
	return nil
}

// loadFinished counts the finished tasks and the uploads.
func (c *contents) loadFinished(tx store.Tx) error {
	files, err := loadFiles(tx, c.index.tasks, c.uploads)
	if err != nil {
		return err
	}
	return c.finished.load(tx, c.workflows, files)
}

// loadRecords reads the tables that are in memory completely.
func (c *contents) loadRecords(tx store.Tx) error {
	var errs [4]error
	c.nodes, errs[0] = c.mem.nodes.load(tx, binary.BigEndian.Uint32)
	c.packs, errs[1] = c.mem.packs.load(tx, nameOf)
	c.users, errs[2] = c.mem.users.load(tx, nameOf)
	c.schedules, errs[3] = c.mem.schedules.load(tx, nameOf)
	c.scheduleList = sortedByName(c.schedules)
	if err := errors.Join(errs[:]...); err != nil {
		return err
	}
	c.nodeIndex = newNodeIndex(c.nodes)
	return nil
}

func sortedByName[R interface{ GetName() string }](records map[string]R) []R {
	return slices.SortedFunc(maps.Values(records), func(a, b R) int { return cmp.Compare(a.GetName(), b.GetName()) })
}

// loadKeys counts the Idempotency-Keys.
func (c *contents) loadKeys(tx store.Tx) error {
	return tx.Bucket(bucketKeys).Each(func(k, v []byte) error {
		c.keyStats.add(string(k), len(v), 0)
		return nil
	})
}
