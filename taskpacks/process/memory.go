package process

import (
	"fmt"

	"pytasks/taskpacks"
	"pytasks/taskpacks/machine"
)

// limitMemory chooses how to limit the memory of calls: with cgroups if the node can use them,
// otherwise with a memoryWatcher. proc is the folder where the kernel describes processes.
func (h *Host) limitMemory(proc string) {
	h.cgroups, h.cgroupsErr = openCgroups(proc, h.cfg.Dir)
	h.watcher = &memoryWatcher{
		host: h, polls: h.cgroups == nil, container: machine.FindMemoryLimits(proc), groups: map[int]*group{},
	}
}

// MemoryLimiter returns how the memory of calls is limited: "cgroup" (by the kernel), "polling" (by
// measuring at least ten times a second), or "" if this system cannot do it. The error says why it is not
// "cgroup".
func (h *Host) MemoryLimiter() (by string, err error) {
	if h.cgroups != nil {
		return "cgroup", nil
	}
	return polling, h.cgroupsErr
}

// memoryLimit is how much memory the processes of a group may use together.
type memoryLimit struct {
	bytes int64 // 0 means no limit
	asked bool  // the task asked for it; otherwise it is Config.MaxMemory
}

// memoryLimit returns the limit for a program.
func (h *Host) memoryLimit(p *Program) memoryLimit {
	asked := p.resources.memory
	switch {
	case p.Unlimited:
		return memoryLimit{}
	case asked > 0 && (asked < h.cfg.MaxMemory || h.cfg.MaxMemory == 0):
		return memoryLimit{asked, true}
	}
	return memoryLimit{h.cfg.MaxMemory, false}
}

// memoryKill says why a group was killed. The zero value means that it used more than its own limit.
type memoryKill struct {
	container int64 // the limit of the node's container, which was nearly reached, in bytes
	used      int64 // by the group at that time
}

// memoryError is the error of a call that used too much memory.
func (g *group) memoryError(traceback string) error {
	err := &taskpacks.Error{Reason: taskpacks.ReasonMemory, Type: "MemoryLimit", Traceback: end(traceback)}
	switch why := g.overMemory.Load(); {
	case why != nil && why.container > 0:
		err.Type = "NodeMemory"
		advice := "say what the task needs with memory= in @task, or give the node more memory"
		if why.used <= g.asked {
			advice = "that is within what it asked for, so give the node more memory, or a lower --memory"
		}
		err.Message = fmt.Sprintf("the node was about to reach its memory limit of %s, so it ended this task, which "+
			"used %d MiB; %s", byteText(why.container), why.used>>20, advice)
	case g.limit.asked:
		err.Message = fmt.Sprintf("the task used more than the %s of memory that it asked for; "+
			"raise memory= in @task, or --memory", byteText(g.limit.bytes))
	default:
		err.Message = fmt.Sprintf("the task used more than %s of memory (--task-max-memory)", byteText(g.limit.bytes))
	}
	return err
}

// byteText formats a number of bytes for people, such as "512 MiB" or "4 GB". It uses the unit that
// makes the number shortest.
func byteText(n int64) string {
	count, name := n, "bytes"
	for _, unit := range taskpacks.SizeUnits() {
		if n%unit.Bytes == 0 && n/unit.Bytes > 0 && n/unit.Bytes < count {
			count, name = n/unit.Bytes, unit.Name
		}
	}
	return fmt.Sprintf("%d %s", count, name)
}
