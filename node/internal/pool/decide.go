package pool

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/scheduler"
)

const (
	// After a failure, a pool waits for firstPause. Each further one in a row doubles that, up to maxPause.
	firstPause, maxPause = 5 * time.Second, 10 * time.Minute
	// A pool remembers its latest maxFailures, each for keepFailure.
	maxFailures, keepFailure = 10, time.Hour
	// maxAtOnce is how many machines a pool orders in one round. sshd refuses more than ten logins at a time.
	maxAtOnce = 8
	// exitTime is how long the process of a node needs to end after the node has left.
	exitTime = 5 * time.Second
	// returnTime is how long a silent node has to come back, and a new one to register.
	returnTime = time.Minute
	// startReserve is how much of its time limit a node needs to start and to stop.
	startReserve = 30 * time.Second
	// maxArrival limits what a pool learns. After a day with a long queue, it must still order, or it would never learn
	// better.
	maxArrival = 15 * time.Minute
)

// state is the state of an order. All but closed count towards the maximum.
type state int

const (
	coming state = iota // its node is expected
	active              // its node is up, or its process may still run
	late                // no node has joined in time, and the pool cannot cancel the machine
	over                // it is time to end it
	closed              // only its failure is left
)

// order is what the state says about one machine.
type order struct {
	*fsm.Invitation                     // if an operator has revoked it, this has only what the credential knows
	credential      *fsm.NodeCredential // nil unless a node has joined and may connect
	node            *fsm.Node           // nil unless that node is up
	absent          time.Duration       // since the node joined or went
	hasProcess      bool                // this node runs its command, which has not returned
}

// name returns what the node of an order is called.
func (o *order) name() string { return o.Pool + "-" + o.Id }

// isNew reports whether the node of an order has used its invitation, and has not come or gone since.
func (o *order) isNew(now time.Time) bool {
	c := o.credential
	return c != nil && !c.Left && now.Sub(time.UnixMilli(c.CreatedMs))-o.absent < time.Second
}

func (o *order) state(p *config.Pool, now time.Time) state {
	until := func(limit time.Duration, s state) state {
		if o.absent < limit {
			return s
		}
		return over
	}
	switch c := o.credential; {
	case o.node != nil:
		return active
	case c != nil && c.Left:
		return until(exitTime, active)
	case o.isNew(now):
		return until(returnTime, coming)
	case c != nil && p.Cancel != nil:
		return until(returnTime, active)
	case c != nil: // a node that is cut off stops its tasks, and exits after its idle time
		return until(returnTime+p.IdleExit, active)
	case o.Closed:
		return closed
	case o.Uses == 0 && o.Failure == "" && now.Sub(time.UnixMilli(o.CreatedMs)) < p.StartTimeout:
		return coming
	case o.Uses > 0 || p.Cancel != nil || o.hasProcess:
		return over
	}
	return late
}

// pool is a pool with its orders, oldest first.
type pool struct {
	config.Pool
	orders  []*order
	arrival time.Duration // how long a new machine is expected to take
}

// learnArrival returns how long the fastest of the present machines has taken, or before if there is none. The slower
// ones may have waited for each other.
func (p *pool) learnArrival(before time.Duration) time.Duration {
	var times []time.Duration
	for _, o := range p.orders {
		if o.node != nil && o.node.UpMs > o.CreatedMs {
			times = append(times, time.Duration(o.node.UpMs-o.CreatedMs)*time.Millisecond)
		}
	}
	if times == nil {
		return cmp.Or(before, scheduler.FirstArrival)
	}
	return min(slices.Min(times), maxArrival)
}

// places returns how many machines count towards the maximum.
func (p *pool) places() (n int) {
	for _, o := range p.orders {
		if !o.Closed || o.credential != nil {
			n++
		}
	}
	return n
}

// failures returns the orders that have failed since a node last joined, the latest last, and the end of the pause.
func (p *pool) failures(now time.Time) (failed []*order, retryAt time.Time) {
	sinceMs := now.Add(-keepFailure).UnixMilli()
	for _, o := range p.orders {
		sinceMs = max(sinceMs, o.node.GetUpMs())
	}
	failed = slices.DeleteFunc(slices.Clone(p.orders), func(o *order) bool { return o.FailedMs <= sinceMs })
	slices.SortStableFunc(failed, func(a, b *order) int { return cmp.Compare(a.FailedMs, b.FailedMs) })
	pause, lastMs := firstPause/2, int64(0)
	for _, o := range failed {
		if o.CreatedMs >= lastMs { // machines that were ordered together count as one failure
			pause = min(2*pause, maxPause)
		}
		lastMs, retryAt = o.FailedMs, time.UnixMilli(o.FailedMs).Add(pause)
	}
	return failed, retryAt
}

// plan is what to do for one pool.
type plan struct {
	order  int      // how many machines
	end    []*order // cancel these
	late   []*order // record that these have missed the start timeout
	forget []*order // remove these failures
}

// decide returns a plan for each pool. waiting has the tasks for which the running nodes have no room. They go to the
// machines that are ordered already, and then to new ones of the first pool that suits them.
func decide(pools []*pool, waiting []scheduler.Waiting, now time.Time) []plan {
	plans, waiting := make([]plan, len(pools)), slices.Clone(waiting)
	allowed := make([]int, len(pools))
	for i, p := range pools {
		failed, retryAt := p.failures(now)
		recent := failed[max(0, len(failed)-maxFailures):]
		expected := 0
		for _, o := range p.orders {
			s := o.state(&p.Pool, now)
			switch {
			case s == over:
				plans[i].end = append(plans[i].end, o)
			case s == late && o.Failure == "":
				plans[i].late = append(plans[i].late, o)
			case s == closed && !slices.Contains(recent, o):
				plans[i].forget = append(plans[i].forget, o)
			case s == coming:
				expected++
				p.fill(waiting)
			}
			if s != coming && o.Uses == 0 && o.Failure == "" { // its failure is not in the log yet
				retryAt = now.Add(firstPause)
			}
		}
		switch {
		case now.Before(retryAt):
		case len(failed) > 0: // try one machine at a time
			allowed[i] = min(p.Max-p.places(), 1-expected)
		default:
			allowed[i] = p.Max - p.places()
		}
	}
	for i, p := range pools {
		for n := 0; n < allowed[i] && p.fill(waiting); n++ {
			plans[i].order = min(n+1, maxAtOnce)
		}
	}
	return plans
}

// fill removes the tasks that one more machine of a pool would start, and reports whether there were any.
func (p *pool) fill(waiting []scheduler.Waiting) (isUsed bool) {
	machine := machineOf(&p.Pool)
	room := machine.Capacity
	for i := range waiting {
		if t := &waiting[i]; t.Suits(machine) && t.TakeAfter(p.arrival, &room) > 0 {
			isUsed = true
		}
	}
	return isUsed
}

// machineOf returns a new node of a pool, as the scheduler would see it.
func machineOf(p *config.Pool) *scheduler.Worker {
	w := &scheduler.Worker{
		Record: &fsm.Node{}, Labels: map[string]string{},
		Capacity:     fsm.Amounts{CPU: 1000 * int64(p.CPUs), Memory: p.Memory, GPUs: int64(p.GPUs)},
		HasTimeLimit: p.TimeLimit > 0, TimeLeft: p.TimeLimit - min(startReserve, p.TimeLimit/2),
	}
	for _, label := range p.Labels {
		key, value, _ := strings.Cut(label, "=")
		w.Labels[key] = value
	}
	return w
}
