package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

// grid is a stencil in which each cell takes the three above it. It plays the nodes, as if they were one.
type grid struct {
	*machine
	width     int
	copiedRow int          // whose values have Held.Copied; -1 for none
	values    map[Key]bool // that the nodes have
	made      map[Key]int  // how often each value was computed
	reports   int          // of lost inputs
}

// newGrid returns a grid whose first rows have run. Only the values that are needed for the next row are left.
func newGrid(t *testing.T, level uint32, width, rows, copiedRow int) *grid {
	g := &grid{machine: newCluster(t), width: width, copiedRow: copiedRow, values: map[Key]bool{}, made: map[Key]int{}}
	g.ok(levelRaise(level))
	for row := range rows {
		for column := range width {
			g.add(row, column, readers(3))
		}
	}
	g.runAll()
	return g
}

func (g *grid) cell(row, column int) int { return 1 + row*g.width + (column+g.width)%g.width }

func (g *grid) add(row, column int, opts ...func(*NewTask)) Key {
	if row > 0 {
		opts = append(opts, taking(g.cell(row-1, column-1), g.cell(row-1, column), g.cell(row-1, column+1)))
	}
	g.ok(submit(task(g.cell(row, column), opts...)))
	return k(g.cell(row, column))
}

// runAll runs tasks until none is left. After each, the nodes delete all that they may.
func (g *grid) runAll() {
	for g.ok(tick(100)); len(g.pending()) > 0; g.ok(tick(100)) {
		g.run(g.pending()[0])
		needed, err := g.NeededValues(slices.Collect(maps.Keys(g.made)))
		if err != nil {
			g.t.Fatalf("NeededValues: %v", err)
		}
		maps.DeleteFunc(g.values, func(key Key, _ bool) bool {
			use, _ := g.ValueUse(key)
			return !use.IsWanted && !(needed[key] && (use.IsCopied || use.IsRemade))
		})
	}
	if live := g.Counts().Live; live > 0 {
		g.t.Fatalf("%d tasks do not end", live)
	}
}

func (g *grid) run(key Key) {
	attempt, t := g.start(key), g.record(key)
	inputs, _ := g.Inputs(key, 0, 1<<20)
	var lost []*LostInput
	for _, in := range inputs {
		if in.Depth > 0 && !g.values[Key(in.Key)] {
			lost = append(lost, &LostInput{Key: in.Key, Remade: in.Remade})
		}
	}
	switch value := t.ValueKey(); {
	case lost != nil:
		g.reports++
		g.ok(giveBack(key, attempt, lost...))
	case t.Graph.Readers == 0:
		g.ok(finish(key, attempt, `1`))
	default:
		g.values[value] = true
		g.made[value]++
		isCopied := value.Compare(k(g.cell(g.copiedRow, 0))) >= 0 && value.Compare(k(g.cell(g.copiedRow, -1))) <= 0
		g.ok(finish(key, attempt, "", heldAs(fmt.Sprintf("%x", value[13:])), func(f *Finish) { f.Held.Copied = isCopied }))
	}
}

// remade returns how many values were computed again. It checks that none has had two remakes.
func (g *grid) remade() (count int) {
	for key := range g.made {
		remakes := len(g.children(key.String()))
		if count += remakes; remakes > 1 {
			g.t.Fatalf("task %s has %d remakes", key, remakes)
		}
	}
	return count
}

// TestRepairInOneStep loses a cell of row 6. Its lineage has 3, 5 and 7 cells in the rows 5, 4 and 3.
func TestRepairInOneStep(t *testing.T) {
	for name, c := range map[string]struct {
		level                    uint32
		copiedRow, queued, total int
	}{
		"back to the copies":       {Level6, 2, 16, 16},
		"back to the first row":    {Level6, -9, 49, 49},
		"as before, below level 6": {Level5, -9, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGrid(t, c.level, 14, 7, c.copiedRow)
			delete(g.values, k(g.cell(6, 0)))
			reader := g.add(7, 0)
			if g.run(reader); g.remade() != c.queued {
				t.Fatalf("the report has queued %d remakes, want %d", g.remade(), c.queued)
			}
			if c.level < Level6 {
				return
			}
			g.machine = g.restored(t)
			g.runAll()
			if g.is(Status_SUCCESS, 2, reader); g.remade() != c.total || g.reports != 1 {
				t.Errorf("got %d remakes after %d reports, want %d after one", g.remade(), g.reports, c.total)
			}
		})
	}
}

// TestRepairInParts loses a whole row, whose readers come one after the other. Their lineages overlap.
func TestRepairInParts(t *testing.T) {
	const width = 10
	g := newGrid(t, Level6, width, 7, 2)
	for column := range width {
		delete(g.values, k(g.cell(6, column)))
	}
	for column := range width {
		reader := g.add(7, column)
		if g.runAll(); g.record(reader).Status != Status_SUCCESS {
			t.Fatalf("got %v, want a success", g.record(reader))
		}
	}
	if got := g.remade(); got != 4*width || len(g.values) > 0 {
		t.Errorf("%d values were made again and %d are left, want the %d after the copies and none", got, len(g.values), 4*width)
	}
}

// TestRepairOfLostCopies checks that a repair continues if the values on which it has counted are gone, too.
func TestRepairOfLostCopies(t *testing.T) {
	g := newGrid(t, Level6, 3, 7, 2)
	clear(g.values)
	reader := g.add(7, 0)
	g.runAll()
	if g.is(Status_SUCCESS, 2, reader); g.remade() != 3*7 || g.reports != 2 {
		t.Errorf("got %d remakes after %d reports, want all 21 after two", g.remade(), g.reports)
	}
}

// TestLongRepair checks that one log entry plans only so much, and that the next report continues there.
func TestLongRepair(t *testing.T) {
	const length, perEntry = 10, 4
	m := newCluster(t)
	large := args(`{"x":"` + strings.Repeat("x", maxCopied/perEntry) + `"}`)
	m.ok(levelRaise(Level6), submit(task(1, readers(1), large)))
	for i := 1; i <= length; i++ {
		m.ok(submit(task(i+1, taking(i), readers(1), large)))
		m.hold(k(i), fmt.Sprint(i))
	}
	m.lose(k(length+1), k(length))
	for _, first := range []int{length - perEntry + 1, length - 2*perEntry + 1, 1} {
		if live := int(m.Counts().Live); live != length-first+2 {
			t.Fatalf("%d tasks are unfinished, want the reader and the remakes from task %d on", live, first)
		}
		if first > 1 {
			m.lose(m.remakeOf(k(first)), k(first-1))
		}
	}
}

// TestPlannedRemakeDiffers checks that a value which no reader has reported cannot change unnoticed either.
func TestPlannedRemakeDiffers(t *testing.T) {
	m := heldChain(t)
	m.ok(levelRaise(Level6), submit(task(5, taking(2))))
	m.succeed(k(5), `5`)
	m.lose(k(4), k(3))
	m.hold(m.remakeOf(k(2)), "B")
	m.lacksValue("came out differently", k(4))
}

// TestNeededValues has a chain in which every other value is copied. A reader waits for the last, which no node has
// reported.
func TestNeededValues(t *testing.T) {
	m := newCluster(t)
	m.ok(levelRaise(Level6), submit(task(1, readers(1))))
	for i := 1; i <= 6; i++ {
		m.ok(submit(task(i+1, taking(i), readers(1))))
		m.ok(finish(k(i), m.start(k(i)), "", heldAs(fmt.Sprint(i)), func(f *Finish) { f.Held.Copied = i%2 == 1 }))
	}
	if needed, err := m.NeededValues([]Key{k(1), k(3), k(5)}); err != nil || !needed[k(5)] || needed[k(3)] || needed[k(1)] {
		t.Errorf("got %v, %v; want only the last copy", needed, err)
	}
}
