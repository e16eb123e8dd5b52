package sim

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"pytasks/fsm"
)

// fault is something that goes wrong for a while. run returns when it is repaired, and reports
// whether it had any effect.
type fault struct {
	name   string
	weight int
	run    func(s *injector) (effect bool)
}

// faults lists everything that may go wrong, with its weight in the random choice.
var faults = []fault{
	{"kill", 6, (*injector).kill},
	{"kill the leader", 4, (*injector).killLeader},
	{"kill all", 1, (*injector).killAll},
	{"power off", 3, (*injector).powerOff},
	{"power off all", 1, (*injector).powerOffAll},
	{"restart", 3, (*injector).restart},
	{"restart the leader", 3, (*injector).restartLeader},
	{"isolate some machines", 4, (*injector).isolateSome},
	{"isolate the leader", 4, (*injector).isolateLeader},
	{"one-way connection", 3, (*injector).oneWay},
	{"one machine connects two halves", 2, (*injector).bridge},
	{"cable pulled", 3, (*injector).unplug},
	{"loss", 3, (*injector).losePackets},
	{"slow network", 3, (*injector).slowNetwork},
	{"slow disk", 2, (*injector).slowDisk},
	{"disk hangs", 2, (*injector).hungDisk},
	{"disk full", 2, (*injector).fullDisk},
	{"low disk space", 2, (*injector).lowDisk},
	{"clock jumps", 3, (*injector).setClock},
	{"all clocks set", 1, (*injector).setAllClocks},
	{"disk replaced", 1, (*injector).loseDisk},
}

// injector chooses faults at random and runs them one after the other. A simulation has several
// injectors. A machine has only one fault at a time.
type injector struct {
	w        *world
	rng      *rand.Rand
	reserved *reservations // shared by all injectors
}

// reservations are the machines that have a fault at the moment.
type reservations struct {
	mu       sync.Mutex
	machines map[*machine]bool // guarded by mu
}

// run injects faults until the given time.
func (s *injector) run(until time.Time) {
	total := 0
	for _, f := range faults {
		total += f.weight
	}
	for {
		time.Sleep(s.randomTime(2*time.Second, 25*time.Second))
		if !time.Now().Before(until) {
			return
		}
		draw := s.rng.IntN(total)
		i := 0
		for ; draw >= faults[i].weight; i++ {
			draw -= faults[i].weight
		}
		s.w.note("fault begins: "+faults[i].name, "")
		effect := faults[i].run(s)
		s.w.countFault(effect)
		s.w.note(fmt.Sprintf("fault ends: %s, effect %v", faults[i].name, effect), "")
	}
}

// randomTime returns a random duration between low and high. Short ones are more likely.
func (s *injector) randomTime(low, high time.Duration) time.Duration {
	f := s.rng.Float64()
	return low + time.Duration(f*f*float64(high-low))
}

// reserve returns up to count machines of from that have no fault, chosen at random. The caller
// releases them.
func (s *injector) reserve(count int, from ...*machine) (took []*machine) {
	s.reserved.mu.Lock()
	defer s.reserved.mu.Unlock()
	for _, i := range s.rng.Perm(len(from)) {
		if m := from[i]; m != nil && len(took) < count && !s.reserved.machines[m] {
			s.reserved.machines[m] = true
			took = append(took, m)
		}
	}
	return took
}

func (s *injector) release(ms []*machine) {
	s.reserved.mu.Lock()
	defer s.reserved.mu.Unlock()
	for _, m := range ms {
		delete(s.reserved.machines, m)
	}
}

// restartAfter stops machines with end, waits, and starts them again.
func (s *injector) restartAfter(ms []*machine, end func(*machine), low, high time.Duration) bool {
	defer s.release(ms)
	var wg sync.WaitGroup
	for _, m := range ms {
		s.w.note("goes down", m.name)
		wg.Go(func() { end(m) })
	}
	wg.Wait()
	for _, m := range ms {
		time.Sleep(s.randomTime(low, high) / time.Duration(len(ms)))
		m.start()
	}
	return len(ms) > 0
}

func (s *injector) kill() bool {
	return s.restartAfter(s.reserve(1+s.rng.IntN(2), s.w.machines...), (*machine).kill, 0, time.Minute)
}

func (s *injector) killLeader() bool {
	return s.restartAfter(s.reserve(1, s.w.leader()), (*machine).kill, 0, time.Minute)
}

func (s *injector) killAll() bool {
	return s.restartAfter(s.reserve(len(s.w.machines), s.w.machines...), (*machine).kill, 0, 10*time.Second)
}

func (s *injector) losePower(m *machine) {
	if err := m.losePower(rand.New(rand.NewPCG(s.w.seed, uint64(m.boot.Load())))); err != nil {
		s.w.t.Errorf("cut the power of %s: %v", m.name, err)
	}
}

func (s *injector) powerOff() bool {
	return s.restartAfter(s.reserve(1+s.rng.IntN(2), s.w.machines...), s.losePower, 0, time.Minute)
}

func (s *injector) powerOffAll() bool {
	return s.restartAfter(s.reserve(len(s.w.machines), s.w.machines...), s.losePower, 0, 10*time.Second)
}

func (s *injector) restart() bool {
	return s.restartAfter(s.reserve(1, s.w.machines...), (*machine).stop, 0, 5*time.Second)
}

func (s *injector) restartLeader() bool {
	return s.restartAfter(s.reserve(1, s.w.leader()), (*machine).stop, 0, 5*time.Second)
}

// cut interrupts the connections between pairs of machines for a while. Idle connections do not
// notice, so the fault only counts if it held up some data.
func (s *injector) cut(low, high time.Duration, pairs ...[2]*machine) bool {
	before := s.w.net.Stats()
	for _, p := range pairs {
		s.w.net.Cut(p[0].ip, p[1].ip)
		s.w.note("cut off from "+p[1].name, p[0].name)
	}
	time.Sleep(s.randomTime(low, high))
	for _, p := range pairs {
		s.w.net.Heal(p[0].ip, p[1].ip)
	}
	return s.w.net.Stats() != before
}

// bothWays returns the pairs of machines between two groups, in both directions.
func bothWays(a, b []*machine) (pairs [][2]*machine) {
	for _, x := range a {
		for _, y := range b {
			pairs = append(pairs, [2]*machine{x, y}, [2]*machine{y, x})
		}
	}
	return pairs
}

// isolate cuts the connections between some machines and all others.
func (s *injector) isolate(some []*machine) bool {
	defer s.release(some)
	var others []*machine
	for _, m := range s.w.machines {
		in := false
		for _, x := range some {
			in = in || x == m
		}
		if !in {
			others = append(others, m)
		}
	}
	return len(some) > 0 && s.cut(2*time.Second, 3*time.Minute, bothWays(some, others)...)
}

func (s *injector) isolateSome() bool {
	return s.isolate(s.reserve(1+s.rng.IntN((len(s.w.machines)+1)/2), s.w.machines...))
}

func (s *injector) isolateLeader() bool { return s.isolate(s.reserve(1, s.w.leader())) }

func (s *injector) oneWay() bool {
	ms := s.reserve(2, s.w.machines...)
	defer s.release(ms)
	return len(ms) == 2 && s.cut(2*time.Second, time.Minute, [2]*machine{ms[0], ms[1]})
}

// bridge splits the machines into two halves. Only one machine can reach both.
func (s *injector) bridge() bool {
	order := s.rng.Perm(len(s.w.machines))
	var halves [2][]*machine
	for i, at := range order[1:] {
		halves[i%2] = append(halves[i%2], s.w.machines[at])
	}
	return s.cut(2*time.Second, time.Minute, bothWays(halves[0], halves[1])...)
}

func (s *injector) unplug() bool {
	ms := s.reserve(1+s.rng.IntN(2), s.w.machines...)
	defer s.release(ms)
	before := s.w.net.Stats()
	for _, m := range ms {
		m.setCable(false)
		s.w.note("cable pulled", m.name)
	}
	time.Sleep(s.randomTime(2*time.Second, 3*time.Minute))
	for _, m := range ms {
		m.setCable(true)
	}
	return s.w.net.Stats() != before
}

func (s *injector) losePackets() bool {
	before := s.w.net.Stats()
	s.w.net.SetLoss(0.02 + 0.2*s.rng.Float64())
	s.w.net.SetDuplicate(0.1)
	time.Sleep(s.randomTime(5*time.Second, time.Minute))
	s.w.net.SetLoss(0)
	s.w.net.SetDuplicate(0)
	return s.w.net.Stats() != before
}

func (s *injector) slowNetwork() bool {
	s.w.net.SetDelay(50*time.Millisecond, s.randomTime(60*time.Millisecond, 500*time.Millisecond))
	time.Sleep(s.randomTime(5*time.Second, time.Minute))
	s.w.net.SetDelay(0, networkDelay)
	return true
}

// breakDisks applies begin to the disks of some machines, and end after a while.
func (s *injector) breakDisks(count int, low, high time.Duration, begin, end func(*disk)) bool {
	ms := s.reserve(count, s.w.machines...)
	defer s.release(ms)
	for _, m := range ms {
		m.setDisk(begin)
		s.w.note("disk has a fault", m.name)
	}
	time.Sleep(s.randomTime(low, high))
	effect := false
	for _, m := range ms {
		m.setDisk(func(d *disk) {
			effect = effect || d.affected > 0
			d.affected = 0
			end(d)
		})
	}
	return effect
}

func (s *injector) slowDisk() bool {
	s.breakDisks(1+s.rng.IntN(2), 5*time.Second, time.Minute,
		func(d *disk) { d.latency = 100 * time.Millisecond }, func(d *disk) { d.latency = diskLatency })
	return true
}

func (s *injector) hungDisk() bool {
	return s.breakDisks(1, time.Second, time.Minute, func(d *disk) { d.hung = true }, func(d *disk) { d.hung = false })
}

func (s *injector) fullDisk() bool {
	count := 1 + s.rng.IntN(2)
	if s.rng.IntN(4) == 0 {
		count = len(s.w.machines)
	}
	return s.breakDisks(count, time.Second, time.Minute, func(d *disk) { d.full, d.free = true, 0 },
		func(d *disk) { d.full, d.free = false, freeSpace })
}

// lowDisk leaves a machine less free space than the minimum that its node has to keep.
func (s *injector) lowDisk() bool {
	s.breakDisks(1, 5*time.Second, time.Minute, func(d *disk) { d.free = 100 << 20 },
		func(d *disk) { d.free = freeSpace })
	return true
}

// loseDisk gives one machine an empty disk while the cluster is healthy. Its node starts as a new
// one with the same name and address.
func (s *injector) loseDisk() bool {
	all := s.reserve(len(s.w.machines), s.w.machines...)
	defer s.release(all)
	if len(all) < len(s.w.machines) || s.w.problem() != "" {
		return false
	}
	m := all[0]
	s.w.note("gets an empty disk", m.name)
	m.kill()
	if err := m.wipe(); err != nil {
		s.w.t.Errorf("wipe %s: %v", m.name, err)
	}
	time.Sleep(s.randomTime(0, 30*time.Second))
	m.start()
	s.w.waitHealthy(2 * time.Minute)
	return true
}

// setAllClocks sets all clocks a day forward or back for a while, like a wrong time server. It
// keeps a majority of the machines up, from some time before, because after a downtime of all nodes only
// the clocks tell how long it was.
func (s *injector) setAllClocks() bool {
	most := len(s.w.machines)/2 + 1
	up := s.reserve(most, s.w.machines...)
	defer s.release(up)
	if len(up) < most {
		return false
	}
	time.Sleep(10 * time.Second)
	for _, m := range up {
		if n := m.node(); n == nil || n.Registration() == nil {
			return false
		}
	}
	leader := s.w.leader()
	if leader == nil || leader.node() == nil || leader.node().Parts().State.Level() < fsm.Level2 {
		return false // below Level2, timers would fire early
	}
	by := int64(24 * time.Hour)
	if s.rng.IntN(2) == 0 {
		by = -by
	}
	s.w.noteClockSet("all clocks are off by "+time.Duration(by).String(), "")
	s.w.clockSkew.Store(by)
	time.Sleep(s.randomTime(2*time.Second, 3*time.Minute))
	s.w.clockSkew.Store(0)
	return true
}

// setClock changes the clock of one machine, until the next such fault. Most clocks stay right to
// within a few seconds.
func (s *injector) setClock() bool {
	ms := s.reserve(1, s.w.machines...)
	defer s.release(ms)
	for _, m := range ms {
		most := 5 * time.Second
		if m == s.w.machines[0] || m == s.w.machines[1] {
			most = time.Hour
		}
		skew := time.Duration((2*s.rng.Float64() - 1) * float64(most))
		m.clockSkew.Store(int64(skew))
		s.w.noteClockSet("clock is off by "+skew.String(), m.name)
	}
	return len(ms) > 0
}
