package record

// RunState is the record of a run, and the numbers of its unfinished calls and subtasks.
//
//fsm:export
type RunState struct {
	*Run
	OpenCalls, OpenSubtasks Unfinished
	OpenTasks               Unfinished // those with Task.Open, which are neither
}

// Unfinished counts unfinished calls or tasks.
//
//fsm:export
type Unfinished struct{ Running, Waiting int }

// IsFetched reports whether the user has the results of the latest start, and those of the latest submitted program.
func (r *Run) IsFetched() bool { return r.Fetched && !r.ProgramUnfetched }

// Unsent returns how many calls the program has announced, and has yet to send.
func (r *RunState) Unsent() int {
	p := r.Program
	left := p.GetTotal() - p.GetReused() - p.GetFailed() - p.GetDropped() - r.Calls.Done - r.Calls.Failed - r.Calls.Cancelled
	for _, n := range p.GetCorrection().counts() {
		left -= n
	}
	return max(0, int(left)-r.OpenCalls.Running-r.OpenCalls.Waiting)
}

// Equal reports whether two reports have the same counts and times. p may be nil.
func (p *RunProgram) Equal(other *RunProgram) bool {
	return p != nil && p.Total == other.Total && p.Reused == other.Reused && p.Failed == other.Failed &&
		p.Dropped == other.Dropped && p.PreparingMs == other.PreparingMs && p.UploadingMs == other.UploadingMs &&
		p.Correction.counts() == other.Correction.counts()
}

func (c *RunCorrection) counts() [4]int64 {
	return [...]int64{c.GetDone(), c.GetFailed(), c.GetCancelled(), c.GetRunning()}
}

// BusyUs returns how long an attempt had its worker.
func (u *Measured) BusyUs() int64 { return u.ImportUs + u.TransferUs + u.ComputeUs }

// SetResources copies what an attempt has used of CPUs, memory and GPUs.
func (u *Measured) SetResources(used *Used) {
	used.CpuUs, used.Memory = u.CpuUs, u.Memory
	used.GpuUs, used.GpuBusyUs, used.GpuMemory = u.GpuUs, u.GpuBusyUs, u.GpuMemory
}

// SetUsed divides the time of a finished task with a Usage into phases. What its node has not measured is waiting,
// except for the time in which a large result was copied to other nodes.
func (t *Task) SetUsed(used *Used) {
	u := t.Usage
	used.Tasks = 1
	u.SetResources(used)
	used.EnvironmentUs, used.ImportUs, used.TransferUs, used.ComputeUs = u.EnvironmentUs, u.ImportUs, u.TransferUs, u.ComputeUs
	if t.ResultBlob != nil || len(t.ResultFiles) > 0 || t.FilesDeleted {
		used.TransferUs += max(0, (t.FinishedMs-t.AssignedMs)*1000-u.QueuedUs-u.BusyUs())
	}
	measured := used.EnvironmentUs + used.ImportUs + used.TransferUs + used.ComputeUs
	used.WaitingUs = max(0, (t.FinishedMs-t.CreatedMs)*1000-measured)
}

// Add adds other to the sums.
func (u *Used) Add(other *Used) {
	// A million tasks that wait for months are enough for an overflow.
	add := func(sum *int64, n int64) { *sum = max(*sum, *sum+n) }
	add(&u.Tasks, other.Tasks)
	add(&u.WaitingUs, other.WaitingUs)
	add(&u.EnvironmentUs, other.EnvironmentUs)
	add(&u.ImportUs, other.ImportUs)
	add(&u.TransferUs, other.TransferUs)
	add(&u.ComputeUs, other.ComputeUs)
	add(&u.CpuUs, other.CpuUs)
	add(&u.GpuUs, other.GpuUs)
	add(&u.GpuBusyUs, other.GpuBusyUs)
	u.Memory, u.GpuMemory = max(u.Memory, other.Memory), max(u.GpuMemory, other.GpuMemory)
}
