package placement

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pytasks/fsm"
)

// crowd is the state and the roster of a large cluster. Its nodes have the numbers from 1 on.
type crowd struct {
	State
	placer *Placer
	nodes  []Worker
	loads  map[uint32]fsm.Load
	reads  int // of workers
}

func newCrowd(size int, change func(*Worker)) *crowd {
	c := &crowd{loads: map[uint32]fsm.Load{}}
	for number := range uint32(size) {
		c.nodes, c.loads[number+1] = append(c.nodes, *worker(number+1, 4, 0, change)), fsm.Load{}
	}
	c.placer = New(Config{State: c, IsVoter: func(string) bool { return false }})
	return c
}

func (c *crowd) NodeLoadByPriority(number uint32) fsm.Load { return maps.Clone(c.loads[number]) }
func (*crowd) PendingCounts() map[fsm.QueueKey]int         { return map[fsm.QueueKey]int{} }
func (*crowd) TypeLimits() []fsm.LimitUse                  { return nil }

func (c *crowd) begin() *Round {
	return c.placer.Begin(&Roster{
		Count: len(c.nodes),
		List:  func() []Worker { c.reads += len(c.nodes); return slices.Clone(c.nodes) },
		Get: func(number uint32) (Worker, bool) {
			if number == 0 {
				return Worker{}, false
			}
			c.reads++
			return c.nodes[number-1], true
		},
	}, Entry{Now: now}, slices.Values([]*fsm.Command{}))
}

// start assigns a task, and shows it in the state. It returns the node's number, 0 if there is none.
func (c *crowd) start(r *Round, queue fsm.QueueKey, want wishes) uint32 {
	number := r.assign(queue, fsm.Assignment{Type: "p.f"}, want).GetNode()
	if number != 0 {
		c.loads[number][fsm.Work{Type: "p.f", Needs: queue.Needs}]++
	}
	return number
}

// end ends one of a node's tasks, if it has any.
func (c *crowd) end(number uint32) {
	for _, size := range []int{3, 1} {
		if work := (fsm.Work{Type: "p.f", Needs: cpus(size)}); c.loads[number][work] > 0 {
			count(c.loads[number], work, -1)
			c.placer.Touch(number)
			return
		}
	}
}

// TestShortlistsMissNoRoom compares with a search of all nodes, while tasks of all kinds start and end.
func TestShortlistsMissNoRoom(t *testing.T) {
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 0))
		c := newCrowd(manyWorkers+1+rng.IntN(60), func(w *Worker) {
			w.Alive, w.HasTimeLimit, w.TimeLeft = rng.IntN(10) > 0, rng.IntN(2) == 0, time.Minute
			w.Capacity.GPUs = int64(rng.IntN(4) / 3)
			w.Users = [][]string{nil, {"ann"}, {"bob"}}[rng.IntN(3)]
			if rng.IntN(20) == 0 {
				w.Labels = map[string]string{"site": "a"}
			}
		})
		placed, refused := 0, 0
		for range 400 {
			for range rng.IntN(5) {
				c.end(uint32(1 + rng.IntN(len(c.nodes))))
			}
			r := c.begin()
			for range rng.IntN(8) {
				queue := fsm.QueueKey{Pack: "p", Needs: cpus(1 + 2*rng.IntN(2)), Where: []string{"", "", "site=a"}[rng.IntN(3)]}
				want := wishes{
					owner: []string{"ann", "bob"}[rng.IntN(2)], timeoutMs: rng.Int64N(2) * time.Hour.Milliseconds(),
					avoid: uint32(rng.IntN(len(c.nodes))),
				}
				var fit, plainFit []uint32
				for _, w := range c.nodes {
					if w.Alive && w.canRun(queue) && w.serves(want.owner) && (want.timeoutMs == 0 || !w.HasTimeLimit) &&
						c.loads[w.Number].Used().CPU+queue.Needs.CPU <= w.Capacity.CPU {
						if fit = append(fit, w.Number); w.Capacity.GPUs == 0 && w.Number != want.avoid {
							plainFit = append(plainFit, w.Number)
						}
					}
				}
				if len(plainFit) > 0 {
					fit = plainFit
				}
				got := c.start(r, queue, want)
				if got == 0 && len(fit) == 0 {
					refused++
				} else if placed++; !slices.Contains(fit, got) {
					t.Fatalf("seed %d: got node %d for %+v, want one of %v", seed, got, queue, fit)
				}
			}
		}
		if placed < 100 || refused < 100 {
			t.Errorf("seed %d: %d tasks were placed and %d refused, want at least 100 of each", seed, placed, refused)
		}
	}
}

// TestRoundsReadFewWorkers fills a cluster task by task, and then replaces single tasks.
func TestRoundsReadFewWorkers(t *testing.T) {
	const size = 2000
	c := newCrowd(size, func(*Worker) {})
	for i := range 4 * size {
		if c.start(c.begin(), plain, wishes{}) == 0 {
			t.Fatalf("task %d got no node", i)
		}
		if i != size {
			continue
		}
		for number, load := range c.loads {
			if used := load.Used(); used.CPU > cpus(2).CPU {
				t.Errorf("node %d uses %v while a quarter of the cluster is busy, want at most two CPUs", number, used)
			}
		}
	}
	if each := c.reads / (4 * size); each > sampleSize+2 {
		t.Errorf("a task read %d workers, want at most %d", each, sampleSize+2)
	}
	c.reads = 0
	for number := uint32(1); number <= size; number++ {
		c.end(number)
		r := c.begin()
		if got := c.start(r, plain, wishes{}); got != number || r.hasRoom(plain, anyPace) {
			t.Fatalf("got node %d, want %d and no more room", got, number)
		}
	}
	if c.reads > 3*size {
		t.Errorf("%d tasks read %d workers of a full cluster, want at most three each", size, c.reads)
	}
}

func TestSamplesKeepPreferences(t *testing.T) {
	const special = 321
	for name, test := range map[string]struct {
		change func(*Worker)
		want   wishes
	}{
		"has the model": {change: func(w *Worker) { w.models = []*fsm.ModelWorkers{{Pack: "p", Workers: 1}} }},
		"has the input": {want: wishes{values: []*value{{size: 8 << 20, holders: []uint32{special}}}}},
		"has restarted": {func(w *Worker) { w.Record = &fsm.Node{UpMs: 2} }, wishes{upSinceMs: 1}},
	} {
		c := newCrowd(500, func(w *Worker) {
			if w.Number == special && test.change != nil {
				test.change(w)
			}
		})
		if got := c.start(c.begin(), plain, test.want); got != special {
			t.Errorf("got node %d, want %d, which %s", got, special, name)
		}
	}
}

// TestOpenTasksStay: each other node would have to start a process for them.
func TestOpenTasksStay(t *testing.T) {
	c, nodes := newCrowd(500, func(*Worker) {}), map[uint32]bool{}
	for range 500 { // most nodes have had a turn
		c.end(c.start(c.begin(), plain, wishes{}))
	}
	for range 20 {
		clear(c.placer.shortlists) // as Review does
		number := c.start(c.begin(), plain, wishes{isOpen: true})
		nodes[number] = true
		c.end(number)
	}
	if len(nodes) != 1 {
		t.Errorf("tasks that follow each other have run on the nodes %v, want one", nodes)
	}
}

// TestRetryWaitsInLargeCluster: the only node with room is the one on which the task has just failed.
func TestRetryWaitsInLargeCluster(t *testing.T) {
	c := newCrowd(100, func(*Worker) {})
	for r := c.begin(); c.start(r, plain, wishes{}) != 0; {
	}
	retry := wishes{avoid: 7, risk: risk{failedOn: 7, hasFailed: true}}
	for _, step := range []struct{ frees, want uint32 }{{7, 0}, {8, 8}} {
		c.end(step.frees)
		if got := c.start(c.begin(), plain, retry); got != step.want {
			t.Errorf("got node %d after a task of node %d ended, want %d", got, step.frees, step.want)
		}
	}
}

func TestBurstFillsQuarters(t *testing.T) {
	c := newCrowd(1000, func(w *Worker) { w.Capacity.CPU = cpus(32).CPU })
	r, counts := c.begin(), map[uint32]int{}
	for range 800 {
		counts[c.start(r, plain, wishes{})]++
	}
	if most := slices.Max(slices.Collect(maps.Values(counts))); len(counts) != 100 || most != 8 {
		t.Errorf("got %d nodes with up to %d tasks, want 100 with 8", len(counts), most)
	}
}
