package sim

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/cluster"
	"pytasks/node/test/harness"
	"pytasks/node/test/history"
)

// Flags of TestSim, see doc.go.
var (
	seedCount = flag.Int("sim.seeds", 0, "how many simulations TestSim runs; 0 means 60, 2 with -short, or 5 with the race detector")
	firstSeed = flag.Uint64("sim.seed", 0, "the seed of the first simulation; 0 means 1, or 5 with -short")
	allUsers  = flag.Bool("sim.users", false, "run the stories of several users with all seeds, not every fifth")
	allLight  = flag.Bool("sim.light", false, "have light and temporary nodes with all seeds, not every fourth")
)

const (
	nodes        = 5
	faultTime    = 10 * time.Minute // how long faults are injected, in virtual time
	networkDelay = 2 * time.Millisecond
	diskLatency  = time.Millisecond // of a write with sync
	clientRate   = 0.5              // requests per second of each client
	minRate      = 0.3              // acknowledged writes per second that a valid run needs
	healTimeout  = time.Minute      // for all nodes to be one cluster again after the last fault
	startTimeout = time.Minute      // for all nodes to form a cluster
	closeTimeout = 2 * time.Second  // node.closeTimeout
)

func TestMain(m *testing.M) {
	// The timers of a bubble share one context of the race detector, which crashes if two threads use it at once. See
	// go.dev/issue/78156. The detector finds races with one thread, too.
	if harness.RaceEnabled() {
		runtime.GOMAXPROCS(1)
	}
	debug.SetGCPercent(400) // saves up to a third of the time
	m.Run()
}

// TestSim runs clusters of real nodes on simulated machines in virtual time. It injects random
// faults, and checks what clients were told against what the cluster promises. The seed determines
// the faults but not the order of goroutines, so it may take several runs to see a failure again.
func TestSim(t *testing.T) {
	harness.SkipIfShort(t)
	first, seeds := max(*firstSeed, 1), *seedCount
	switch {
	case seeds == 0 && harness.RaceEnabled():
		seeds = 5
	case seeds == 0 && testing.Short():
		first, seeds = cmp.Or(*firstSeed, 5), 2 // between them, the seeds 5 and 6 have all settings of varySettings
	case seeds == 0:
		seeds = 60
	}
	for i := range seeds {
		seed := first + uint64(i)
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			var w *world
			synctest.Test(t, func(t *testing.T) {
				w = newWorld(t, seed, nodes)
				w.varySettings()
				w.run()
			})
			w.report(t)
		})
	}
}

// varySettings makes clusters of different seeds differ. Some have non-voters. Some take snapshots
// so often that a node which was away for minutes needs one. Some have several users, and some
// have light nodes.
func (w *world) varySettings() {
	w.hasUsers = *allUsers || w.seed%5 == 0
	if w.seed%3 == 0 {
		w.maxVoters = 3
	}
	if w.seed%2 == 0 {
		w.tune = frequentSnapshots
	}
	if *allLight || w.seed%4 == 2 {
		w.addLightNodes()
	}
}

// addLightNodes gives the cluster three voters, a standby, a light node, a temporary one, one behind NAT, and an
// invited one. Many faults last long enough for the roles to change.
func (w *world) addLightNodes() {
	w.addTemporary()
	w.addTemporary().hidden = true
	w.addTemporary().invited = true
	w.maxVoters = 3
	w.useSecret()
	w.tune = func(c *cluster.Config) {
		frequentSnapshots(c)
		c.Holders = 4
	}
}

// addTemporary adds a machine for a temporary node, which is off.
func (w *world) addTemporary() *machine {
	m := w.newMachine(len(w.machines))
	m.temporary = true
	w.machines = append(w.machines, m)
	return m
}

// frequentSnapshots makes a node that was away for some minutes need a snapshot.
func frequentSnapshots(c *cluster.Config) { c.SnapshotEntries, c.TrailingLogs = 150, 100 }

// run is one simulation, from the first start of the nodes to the last stop.
func (w *world) run() {
	w.net.SetDelay(0, networkDelay)
	w.startAll()
	switch {
	case !w.waitHealthy(startTimeout):
	case w.hasUsers:
		w.playStories()
	default:
		w.sendTasks()
	}
	w.stopAll()
	if w.stories != nil && w.lastLeader != nil {
		w.checkStateFile()
	}
}

// injectFaults injects faults while load runs, and waits until the cluster is healthy again. It returns false
// if it does not get healthy.
func (w *world) injectFaults(load func(context.Context)) bool {
	reserved := &reservations{machines: map[*machine]bool{}}
	until := time.Now().Add(faultTime - 30*time.Second)
	var wg sync.WaitGroup
	wg.Go(func() { load(context.Background()) })
	for i := range uint64(2) {
		s := &injector{w: w, rng: rand.New(rand.NewPCG(w.seed, i)), reserved: reserved}
		wg.Go(func() { s.run(until) })
	}
	wg.Wait()
	w.note("no more faults", "")
	return w.waitHealthy(healTimeout)
}

// sendTasks lets clients submit, read and cancel tasks while there are faults.
func (w *world) sendTasks() {
	w.waitLevel()
	load, hangUp := w.newWorkload(history.Config{
		Writers: 3, Readers: 3, Rate: clientRate, LongShare: 0.03, Duration: faultTime, FinalTimeout: 4 * time.Minute,
		GraphRate: 0.05, GraphStepTime: 3 * time.Second, GraphHold: time.Minute,
	})
	defer hangUp()
	if !w.injectFaults(load.Run) {
		return
	}
	if err := load.WaitFinal(context.Background()); err != nil {
		w.violation("%v", err)
	}
	w.compareStates()
	w.finished = true
}
