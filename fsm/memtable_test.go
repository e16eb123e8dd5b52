package fsm

import (
	"fmt"
	"strings"
	"testing"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// TestMemtableReusesMemory applies entries during each flush, as on a busy node, so that the memtable keeps its memory
// for later changes. Each record must be right wherever it is, and stay so after it was read.
func TestMemtableReusesMemory(t *testing.T) {
	m := newCluster(t)
	still(m.State)
	const each = 20
	resultFor := func(i int) string { return fmt.Sprintf(`"%d%s"`, i, strings.Repeat("x", i%4*1000)) } // some are large
	var read []*Task
	queued := 0
	step := func() { // finishes the tasks of the last step, out of order, and queues more
		for i := queued - 1; i >= max(0, queued-each); i-- {
			m.ok(finish(k(i), 1, resultFor(i)))
		}
		for range each {
			m.ok(submit(task(queued, at(place(1, 1)))))
			queued++
		}
		for i := range queued - each {
			read = append(read, m.get(k(i).String()))
		}
		m.is(Status_STARTED, 1, k(queued-1))
	}
	m.write = func(mem *tables.Memtable, db *store.DB) error {
		step()
		return mem.Write(db)
	}
	for range 5 {
		step()
		m.mustFlush()
	}
	m.write = (*tables.Memtable).Write
	m.mustFlush()
	step()
	for _, got := range read {
		if want := resultFor(int(got.Key[15])); got.Status != Status_SUCCESS || string(got.Result) != want {
			t.Fatalf("task %s is %v with the result %.20s, want %.20s", got.ID(), got.Status, got.Result, want)
		}
	}
}
