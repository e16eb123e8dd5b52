package process

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"pytasks/taskpacks/internal/procfs"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/machine"
)

const (
	// cardsEvery is the pause between two samples of the GPUs.
	cardsEvery = 2 * time.Second
	// cardsTimeout is how long nvidia-smi may take for one. Without the persistence daemon, it needs seconds.
	cardsTimeout = 20 * time.Second
	// unlisted stands for processes that nvidia-smi does not list, as in some containers.
	unlisted = -1

	// Desktops compute on cards, too. A file manager holds less than contextSize, the least that CUDA takes for a job.
	// A remote desktop holds up to modelSize, but so does a job that has just started. Only time tells those two apart.
	contextSize, modelSize = 96 << 20, 512 << 20
	// smallJobTime is how long a process between these sizes counts as a job after it has appeared or computed. Those
	// of the node's first sample are probably old, and get firstLookTime to compute or to grow.
	smallJobTime, firstLookTime = 2 * time.Minute, 10 * time.Second
	// minBusy is the load that counts as computing.
	minBusy = 0.2
)

// WatchGPUs reports samples of the GPUs with these names until ctx ends, and ends the idle workers on those that other
// people use. While nvidia-smi fails or hangs, the samples have only the names, so that tasks do not wait forever.
func (h *Host) WatchGPUs(ctx context.Context, names []string, report func([]machine.Card)) {
	users := cardUsers{dir: h.cfg.Dir}
	send := func(cards []machine.Card) {
		for _, g := range h.gpuGroups() {
			for i := range cards {
				cards[i].Own += int64(g.Resources.SizeOn(cards[i].Name))
			}
		}
		report(cards)
	}
	for failures := 0; ctx.Err() == nil; {
		fail := func(err error) {
			if failures++; failures == 1 {
				h.log.Warn("cannot tell whether other people use the GPUs", "err", err)
			}
			if failures == 1 && users.known != nil && !errors.Is(err, context.DeadlineExceeded) {
				return // one failure does not hand out their cards
			}
			cards := make([]machine.Card, len(names))
			for i, name := range names {
				cards[i].Name = name
			}
			send(cards)
		}
		before := h.gpuGroups()
		if cards, err := readCards(ctx, names, cardsTimeout, fail); err == nil {
			failures = 0
			users.judge(cards, append(before, h.gpuGroups()...), time.Now())
			send(cards)
			h.keeper.removeIdle(func(w *worker) bool {
				return slices.ContainsFunc(cards, func(c machine.Card) bool { return c.Taken && w.Resources.SizeOn(c.Name) > 0 })
			})
		}
		select {
		case <-time.After(cardsEvery):
		case <-ctx.Done():
		}
	}
}

// readCards calls fail when there is no sample in time. A process that hangs in the driver cannot be killed, so it
// then still waits for that one, unless ctx ends.
func readCards(ctx context.Context, names []string, timeout time.Duration, fail func(error)) ([]machine.Card, error) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var cards []machine.Card
	done := make(chan error, 1)
	go func() {
		var err error
		cards, err = machine.ReadCards(limited, names)
		done <- err
	}()
	var err error
	select {
	case err = <-done:
		if err == nil {
			return cards, nil
		}
		done <- err
	case <-limited.Done():
		err = limited.Err()
	}
	if ctx.Err() == nil {
		fail(err)
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
	return nil, err
}

// gpuGroups returns the groups that have GPUs.
func (h *Host) gpuGroups() []*procgroup.Group {
	return slices.DeleteFunc(h.groups.Groups(), func(g *procgroup.Group) bool { return g.Resources.GPUs == "" })
}

// cardUsers remembers whose the processes in the last sample were.
type cardUsers struct {
	dir   string // Config.Dir
	known map[cardUser]history
	// ownPIDs means that nvidia-smi has listed one of our processes, so it uses the same ids as we do.
	ownPIDs bool
}

type cardUser struct {
	card string
	pid  int
}

// history is what the samples so far say about a process on a card.
type history struct {
	verdict  verdict
	wasBusy  bool      // the card was, without any of our processes
	isOld    bool      // it was in the node's first sample
	jobUntil time.Time // see smallJobTime
}

type verdict int

const (
	unclear verdict = iota
	ours
	suspect // it may be one of ours that has just ended
	theirs
)

// judge sets Taken and Why. groups are those that existed before or after the sample.
//
// A process that we cannot see has ended, is hidden by hidepid, or has an id of our container's host. In the last case it
// may be ours. So it counts only if we have nothing on its card, or if the ids are known to be the same.
func (u *cardUsers) judge(cards []machine.Card, groups []*procgroup.Group, now time.Time) {
	known := map[cardUser]history{}
	for i, c := range cards {
		isVacant := !slices.ContainsFunc(groups, func(g *procgroup.Group) bool { return g.Resources.SizeOn(c.Name) > 0 })
		pids, rest := slices.Clip(c.PIDs), c.Memory
		for _, memory := range c.Sizes {
			rest -= memory
		}
		if isVacant && rest > c.TotalMemory/2 { // more than a desktop takes
			pids = append(pids, unlisted)
		}
		for _, pid := range pids {
			h, isKnown := u.known[cardUser{c.Name, pid}]
			v, isBusy := h.verdict, isVacant && c.Busy >= minBusy
			if u.known == nil {
				h.isOld, h.jobUntil = true, now.Add(firstLookTime)
			} else if !isKnown || isBusy && h.wasBusy { // one sample may have the load of a task that has just ended
				h.jobUntil = now.Add(smallJobTime)
			}
			switch {
			case v == ours || v == theirs:
			case u.isOurs(pid, groups):
				v, u.ownPIDs = ours, true
			case procfs.Parent("/proc", pid) > 0 && !procfs.IsZombie(pid):
				v = theirs
			case !isVacant && !u.ownPIDs:
				v = unclear
			case v == suspect || u.known == nil && isVacant:
				v = theirs
			default:
				v = suspect
			}
			known[cardUser{c.Name, pid}] = history{v, isBusy, h.isOld, h.jobUntil}
			if v == theirs && !cards[i].Taken {
				cards[i].Why = h.whyJob(c, pid, now)
				cards[i].Taken = cards[i].Why != ""
			}
		}
	}
	u.known = known
}

// whyJob says why a process of other people must have its card for itself, or returns "".
func (h history) whyJob(c machine.Card, pid int, now time.Time) string {
	switch memory, isKnown := c.Sizes[pid]; {
	case pid == unlisted:
		return "over half of its memory is in use"
	case memory >= contextSize && (c.Exclusive || memory >= min(modelSize, cmp.Or(c.TotalMemory/20, modelSize))):
		return fmt.Sprintf("process %d holds %d MiB", pid, memory>>20)
	case !isKnown && !h.isOld: // WSL 2 tells no sizes, and has Xwayland there from the start
		return fmt.Sprintf("process %d holds an unknown amount of memory", pid)
	case now.Before(h.jobUntil) && (memory >= contextSize || !isKnown):
		return fmt.Sprintf("process %d is new there, or has just computed", pid)
	}
	return ""
}

// isOurs reports whether a process is the node, or descends from it or from one of the groups.
func (u *cardUsers) isOurs(pid int, groups []*procgroup.Group) bool {
	if bytes.Contains(procfs.Read(pid, "environ"), []byte("="+u.dir+"/")) { // a daemon still has the HOME of its task
		return true
	}
	for ; pid > 0; pid = procfs.Parent("/proc", pid) {
		leader, _ := syscall.Getpgid(pid) // it stays when the parent ends
		if pid == os.Getpid() || slices.ContainsFunc(groups, func(g *procgroup.Group) bool { return g.PID == pid || g.PID == leader }) {
			return true
		}
	}
	return false
}
