package admit

import (
	"fmt"
	"math"
	"strconv"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/forms"
)

// resources reads how many CPUs, GPUs and how much memory a task needs. The defaults come from the
// task type. It returns nil for a task that needs only one CPU.
func (p *optionParser) resources(r *Request, defaults *taskpacks.Resources) *fsm.Resources {
	cpus, size, gpus := r.Options[wire.OptionCPU], r.Options[wire.OptionMemory], r.Options[wire.OptionGPU]
	if defaults.CPU == 0 && defaults.Memory == 0 && defaults.GPU == 0 && cpus == nil && size == nil && gpus == nil {
		return nil // most tasks
	}
	cpu, memory, gpu := int64(math.Round(1000*defaults.CPU)), int64(defaults.Memory), int64(defaults.GPU)
	if jsonbuf.IsSet(cpus) {
		n, err := forms.CPU(valueText(cpus))
		cpu = int64(math.Round(1000 * n))
		if err != nil || cpu < 1 || cpu > fsm.MaxCPU {
			p.refuse("cpu", cpus, fmt.Sprintf("a number of CPUs from 0.001 to %d", fsm.MaxCPU/1000))
		}
	}
	if jsonbuf.IsSet(size) {
		var err error
		if memory, err = forms.Size(valueText(size)); err != nil || memory < 0 || memory > fsm.MaxMemory {
			p.refuse("memory", size, `a size, such as "4GB", "512MiB" or a number of bytes; at most 1 PiB`)
		}
	}
	if jsonbuf.IsSet(gpus) {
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
