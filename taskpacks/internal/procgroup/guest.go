package procgroup

import (
	"context"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"pytasks/taskpacks/internal/others"
	"pytasks/taskpacks/internal/procfs"
)

const (
	// yieldEvery is how often a guest measures the machine, and the longest time for which it pauses a process.
	yieldEvery = time.Second
	// settleTime is how long the threads of a paused process take to go back to sleep. SIGCONT wakes them all.
	settleTime = 10 * time.Millisecond
	// A group is paused only when it has had this much CPU time in the current second, in units of 10 ms. So tasks
	// that mostly wait go on as usual. Builds and imports get more, because the whole cluster may wait for them.
	taskTicks, setupTicks = 2, 25
)

// Yield leaves the machine to other people until ctx ends. It is for a Host with Config.Guest. Every second, it
// reports how many of the node's cpus, and how many bytes of Config.Memory, tasks must leave to them.
//
// Priorities have no effect between the cgroups of users. So the processes that want more than the remaining CPUs
// take turns, and are paused in between.
func (o *Owner) Yield(ctx context.Context, cpus int, report func(cpus int, memory int64)) {
	meter, ticks := others.New("/proc", os.Geteuid()), map[*Group]int{}
	for ctx.Err() == nil {
		own, held, claims := o.measureGroups(ticks)
		load := meter.Sample(own)
		meminfo, _ := os.ReadFile("/proc/meminfo")
		report(takenCPUs(cpus, load), takenMemory(o.cfg.Memory, held, meminfo))
		if o.autogroups.yields.Store(load.Present); load.Present && o.BeginCall() == nil { // starts balance
			o.EndCall()
		}
		period, cancel := context.WithTimeout(ctx, yieldEvery-settleTime)
		var paused sync.WaitGroup
		for g, share := range divideCPUs(claims, load) {
			paused.Go(func() { g.pauseAfter(period, share, ticks[g]) })
		}
		<-period.Done()
		cancel()
		paused.Wait()
		time.Sleep(settleTime)
	}
}

// claim says how many CPUs a group wants.
type claim struct {
	group *Group
	cpus  float64
}

// measureGroups returns what the node and all groups use, the bytes that the groups hold, and their claims in random
// order. It updates ticks, the CPU time of each group.
func (o *Owner) measureGroups(ticks map[*Group]int) (own procfs.Stat, held int64, claims []claim) {
	o.mu.Lock()
	groups, before := slices.Collect(maps.Keys(o.groups)), maps.Clone(ticks)
	o.mu.Unlock()
	rand.Shuffle(len(groups), func(i, j int) { groups[i], groups[j] = groups[j], groups[i] })
	clear(ticks)
	own = procfs.Stat{Ticks: procfs.ReadStat("/proc", os.Getpid()).Ticks, Running: 1}
	for _, g := range groups {
		running, memory := 0, int64(0)
		for _, pid := range g.family() {
			s := procfs.ReadStat("/proc", pid)
			if !s.IsIdle && g.isTask() { // it was started before its parent got the policy
				setIdlePolicy(pid)
			}
			kB, _ := procfs.Number(procfs.Read(pid, "status"), "RssAnon")
			ticks[g], running, memory = ticks[g]+s.Ticks, running+procfs.RunningThreads("/proc", pid), memory+kB<<10
		}
		if g.spec.Template != nil { // the template holds the pages that they share
			memory -= min(memory, procfs.Resident(g.PID)-g.Size())
		}
		if g.Resources.Memory > 0 { // forked processes count their shared pages several times
			memory = min(memory, g.Resources.Memory)
		}
		own.Ticks, own.Running, held = own.Ticks+ticks[g], own.Running+running, held+memory
		claims = append(claims, claim{g, max(float64(running), float64(ticks[g]-before[g])/100)})
	}
	return own, held, claims
}

// takenCPUs returns how many of a node's CPUs other people need. A node that has more than its machine loses them in
// proportion.
func takenCPUs(cpus int, load others.Load) int {
	if load.Wanted == 0 {
		return 0
	}
	return max(0, cpus-(load.CPUs-load.Wanted)*max(cpus, load.CPUs)/load.CPUs)
}

// takenMemory returns how many bytes of a node's memory are neither available nor held by its tasks.
func takenMemory(memory, held int64, meminfo []byte) int64 {
	const step = 64 << 20 // hides small changes
	available, ok := procfs.Number(meminfo, "MemAvailable")
	if left := available<<10 + held; ok && left < memory {
		return memory - left/step*step
	}
	return 0
}

// divideCPUs gives the CPUs that other people leave to the first claims. For the other groups, it returns the share of
// the time for which they may run.
func divideCPUs(claims []claim, load others.Load) map[*Group]float64 {
	shares, left := map[*Group]float64{}, float64(load.CPUs-load.Wanted)
	for _, c := range claims {
		cpus := min(c.cpus, float64(load.CPUs))
		if load.Wanted > 0 && cpus > left {
			shares[c.group] = left / cpus
		}
		left = max(0, left-cpus)
	}
	return shares
}

// family returns the process of a group and its descendants, parents first.
func (g *Group) family() (pids []int) {
	g.whileRunning(func() { pids = procfs.Family(g.PID) })
	return pids
}

// pauseAfter lets a group run for a share of yieldEvery, and then pauses it until ctx ends. ticks is its CPU time so far.
func (g *Group) pauseAfter(ctx context.Context, share float64, ticks int) {
	least := setupTicks
	if g.isTask() {
		least = taskTicks
	}
	var pids []int
	ticksOf := func(pid int) int64 { return int64(procfs.ReadStat("/proc", pid).Ticks) }
	wait := max(time.Duration(share*float64(yieldEvery)), 2*settleTime)
	for check := settleTime; sum(pids, ticksOf) < int64(ticks+least); wait, check = check, check*3/2 {
		select {
		case <-time.After(wait):
			pids = g.family()
		case <-ctx.Done():
			return
		}
	}
	if g.stopping.Load() > 0 || !g.pausing.TryLock() {
		return
	}
	defer g.pausing.Unlock()
	// Parents stop first and continue last, so that a shell does not see its jobs stop.
	g.signal(-g.PID, syscall.SIGSTOP)
	for _, pid := range pids { // some may have left the group
		syscall.Kill(pid, syscall.SIGSTOP)
	}
	<-ctx.Done()
	for _, pid := range slices.Backward(pids) {
		syscall.Kill(pid, syscall.SIGCONT)
	}
	g.signal(-g.PID, syscall.SIGCONT)
}
