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
)

// The states of an order. All but closed count towards the maximum.
const (
	ordered = "ordered"
	late    = "late" // no node has joined in time, and the pool cannot cancel the machine
	running = "running"
	silent  = "silent"
	ending  = "ending"
	closed  = "closed" // only its failure is left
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

// state returns the state of an order. isOver means that it is time to end it.
func (o *order) state(p *config.Pool, now time.Time) (state string, isOver bool) {
	switch c := o.credential; {
	case o.node != nil:
		return running, false
	case c != nil && c.Left:
		return ending, o.absent >= exitTime
	case o.isNew(now) && o.absent < returnTime:
		return ordered, false
	case o.isNew(now):
		return ending, true
	case c != nil && p.Cancel != nil:
		return silent, o.absent >= returnTime
	case c != nil: // a node that is cut off stops its tasks, and exits after its idle time
		return silent, o.absent >= returnTime+p.IdleExit
	case o.Closed:
		return closed, false
	case o.Uses > 0:
		return ending, true
	case o.Failure == "" && now.Sub(time.UnixMilli(o.CreatedMs)) < p.StartTimeout:
		return ordered, false
	case p.Cancel != nil || o.hasProcess:
		return ending, true
	}
	return late, false
}

// pool is a pool with its orders, oldest first.
type pool struct {
	config.Pool
	orders []*order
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
		count, coming := 0, 0
		for _, o := range p.orders {
			state, isOver := o.state(&p.Pool, now)
			switch {
			case isOver:
				plans[i].end = append(plans[i].end, o)
			case state == late && o.Failure == "":
				plans[i].late, retryAt = append(plans[i].late, o), now.Add(firstPause)
			case state == closed && !slices.Contains(recent, o):
				plans[i].forget = append(plans[i].forget, o)
			case state == ordered:
				coming++
				fill(&p.Pool, waiting)
			}
			if isOver && o.Uses == 0 && o.Failure == "" { // its failure is not in the log yet
				retryAt = now.Add(firstPause)
			}
			if state != closed {
				count++
			}
		}
		switch {
		case now.Before(retryAt):
		case len(failed) > 0: // try one machine at a time
			allowed[i] = min(p.Max-count, 1-coming)
		default:
			allowed[i] = p.Max - count
		}
	}
	for i, p := range pools {
		for n := 0; n < allowed[i] && fill(&p.Pool, waiting); n++ {
			plans[i].order = min(n+1, maxAtOnce)
		}
	}
	return plans
}

// fill removes the tasks that one more machine of a pool would start, and reports whether there were any.
func fill(p *config.Pool, waiting []scheduler.Waiting) (isUsed bool) {
	machine := machineOf(p)
	room := machine.Capacity
	for i := range waiting {
		if t := &waiting[i]; t.Suits(machine) && t.Take(&room) > 0 {
			isUsed = true
		}
	}
	return isUsed
}

// machineOf returns a new node of a pool, as the scheduler would see it.
func machineOf(p *config.Pool) *scheduler.Worker {
	w := &scheduler.Worker{
		Record: &fsm.Node{Invited: &fsm.Invited{Packs: p.Packs}}, Users: p.Users, Labels: map[string]string{},
		Capacity:     fsm.Amounts{CPU: 1000 * int64(p.CPUs), Memory: p.Memory, GPUs: int64(p.GPUs)},
		HasTimeLimit: p.TimeLimit > 0, TimeLeft: p.TimeLimit - min(startReserve, p.TimeLimit/2),
	}
	for _, label := range p.Labels {
		key, value, _ := strings.Cut(label, "=")
		w.Labels[key] = value
	}
	return w
}
