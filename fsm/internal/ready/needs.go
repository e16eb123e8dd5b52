package ready

// Amounts says how much of each resource a task needs or a node has.
type Amounts struct {
	CPU    int64 // in thousandths of a CPU
	Memory int64 // in bytes
	GPUs   int64
	// GPUShare is a part of one GPU, in thousandths. A task has either this or GPUs. A sum may have both.
	GPUShare int64
}

// MilliGPUs returns GPUs and GPUShare together, in thousandths.
func (a Amounts) MilliGPUs() int64 { return 1000*a.GPUs + a.GPUShare }

// OneCPU is what a task gets if it does not ask for any resources.
var OneCPU = Amounts{CPU: 1000}

// Plus returns a + b.
func (a Amounts) Plus(b Amounts) Amounts {
	return Amounts{a.CPU + b.CPU, a.Memory + b.Memory, a.GPUs + b.GPUs, a.GPUShare + b.GPUShare}
}

// Minus returns a - b. The amounts can be negative.
func (a Amounts) Minus(b Amounts) Amounts {
	return Amounts{a.CPU - b.CPU, a.Memory - b.Memory, a.GPUs - b.GPUs, a.GPUShare - b.GPUShare}
}

// Times returns n times a.
func (a Amounts) Times(n int) Amounts {
	return Amounts{a.CPU * int64(n), a.Memory * int64(n), a.GPUs * int64(n), a.GPUShare * int64(n)}
}

// FitsIn reports whether room has enough of everything that a needs. What a does not need may be
// negative in room. It does not know on which cards the free GPU shares lie.
func (a Amounts) FitsIn(room Amounts) bool {
	return (a.CPU == 0 || a.CPU <= room.CPU) && (a.Memory == 0 || a.Memory <= room.Memory) &&
		(a.MilliGPUs() == 0 || a.MilliGPUs() <= room.MilliGPUs())
}

// Group identifies attempts that share their resources if they run on the same node and need the same
// amounts. It is zero for a task that shares nothing.
type Group struct {
	Pack string // PackKey
	Key  string // whatever else must be equal
	Size int    // how many attempts share the amounts, at least 2
}

// QueueKey is what a task needs of its node. Tasks with the same needs wait in the same queue.
//
//fsm:export
type QueueKey struct {
	Pack  string  // PackKey
	Where string  // labels, see fsm.FormatWhere
	Needs Amounts // resources
	Group Group   // with whom it shares them
}

// isPlain reports whether tasks in the queue need no more than their pack and one CPU.
func (k QueueKey) isPlain() bool { return k.Where == "" && k.Needs == OneCPU && k.Group.Size == 0 }

// taskQueue is the queue of tasks with the same needs. It consists of lines.
type taskQueue struct {
	ready int // sum of Line.ready
	pack  *packTasks
	count int     // of its lines, including those without a pending task
	lines []*Line // those with a task that no limit key holds back
}
