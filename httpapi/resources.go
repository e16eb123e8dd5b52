package httpapi

import (
	"fmt"
	"math"
	"strconv"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
)

// resources reads how many CPUs, GPUs and how much memory a task needs. The defaults come from the
// task type. It returns nil for a task that needs only one CPU.
func (p *optionParser) resources(r *taskRequest, defaults *taskpacks.Resources) *fsm.Resources {
	cpus, size, gpus := r.options[wire.OptionCPU], r.options[wire.OptionMemory], r.options[wire.OptionGPU]
	if defaults.CPU == 0 && defaults.Memory == 0 && defaults.GPU == 0 && cpus == nil && size == nil && gpus == nil {
		return nil // most tasks
	}
	cpu, memory, gpu := int64(math.Round(1000*defaults.CPU)), int64(defaults.Memory), int64(defaults.GPU)
	if isSet(cpus) {
		n, err := forms.CPU(valueText(cpus))
		cpu = int64(math.Round(1000 * n))
		if err != nil || cpu < 1 || cpu > fsm.MaxCPU {
			p.refuse("cpu", cpus, fmt.Sprintf("a number of CPUs from 0.001 to %d", fsm.MaxCPU/1000))
		}
	}
	if isSet(size) {
		var err error
		if memory, err = forms.Size(valueText(size)); err != nil || memory < 0 || memory > fsm.MaxMemory {
			p.refuse("memory", size, `a size, such as "4GB", "512MiB" or a number of bytes; at most 1 PiB`)
		}
	}
	if isSet(gpus) {
		var err error
		if gpu, err = strconv.ParseInt(string(gpus), 10, 64); err != nil || gpu < 0 || gpu > fsm.MaxGPUs {
			p.refuse("gpu", gpus, fmt.Sprintf("a whole number from 0 to %d", fsm.MaxGPUs))
		}
	}
	if (cpu == 0 || cpu == 1000) && memory == 0 && gpu == 0 {
		return nil
	}
	if cpu == 0 {
		cpu = 1000
	}
	return &fsm.Resources{CpuMilli: uint32(cpu), Memory: memory, Gpus: uint32(gpu)}
}

// formatWhere is fsm.FormatWhere for the labels of a task type. Most have none.
func formatWhere(labels map[string]string) string {
	if len(labels) == 0 {
		return ""
	}
	return fsm.FormatWhere(labels)
}

// appendResources writes what a task needs, if it needs more or less than one CPU.
func appendResources(b []byte, r *fsm.Resources) []byte {
	if r == nil {
		return b
	}
	needs := r.Needs()
	b = append(b, `,"cpu":`...)
	b = strconv.AppendFloat(b, float64(needs.CPU)/1000, 'f', -1, 64)
	if needs.Memory > 0 {
		b = append(b, `,"memory":`...)
		b = appendInt(b, needs.Memory)
	}
	if needs.GPUs > 0 {
		b = append(b, `,"gpu":`...)
		b = appendInt(b, needs.GPUs)
	}
	return b
}

// warnIfNoNode adds a warning for each kind of task that no node can run now, however idle it is.
func (c *call) warnIfNoNode(tasks []*fsm.NewTask) {
	type kind struct {
		where string
		needs fsm.Amounts
	}
	var checked map[kind]bool // the tasks of a batch often need the same
	for _, n := range tasks {
		if n.Where == "" && n.Resources == nil {
			continue
		}
		k := kind{n.Where, n.Resources.Needs()}
		if checked[k] {
			continue
		}
		if checked == nil {
			checked = map[kind]bool{}
		}
		checked[k] = true
		if reason := c.api.Cluster.WhyNoNode(k.where, k.needs); reason != "" {
			c.warn(reason + ": the task waits until a node can run it")
		}
	}
}
