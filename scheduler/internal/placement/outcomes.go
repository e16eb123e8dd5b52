package placement

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
)

// A node on which tasks fail at once is always the least loaded. So the leader asks how likely a node's failures in a
// row are, given how often the same kind of task fails on the other nodes. Bad arguments and broken code fail there,
// too, so they never look unlikely. This file keeps that record, and sick.go places tasks by it.

// The likelihoods below which the leader acts.
const (
	doubtBelow   = 0.9  // no task waits at the node
	excludeBelow = 1e-3 // it gets only probes
	reportBelow  = 1e-6 // people are told, once minFailedProbes have confirmed it
)

const (
	minFailedProbes = 2
	// A node's failure rate is a moving average that starts at unknownRate, and never falls below minRate.
	unknownRate, minRate, newOutcomeWeight = 0.5, 0.05, 0.125
	// These say how long a node stays in doubt, or excluded, without another failure.
	doubtFor, excludeFor = time.Minute, time.Hour
	// minProof is how long a probe must run at least to show that the node no longer fails as before.
	minProof = 10 * time.Second
)

// kind names the tasks whose outcomes are compared. Each user has their own, so that none takes nodes from another.
type kind struct{ owner, taskType, where string }

func kindOf(task *fsm.Task) kind { return kind{task.Owner, task.Type, task.Where} }

// outcomes has what the leader has seen in this term.
type outcomes struct {
	mu      sync.Mutex
	all     recent[kind, *history] // guarded by mu, as are the histories
	doubted map[kind]*history      // those in which a node may be in doubt; guarded by mu
}

// history has the outcomes of one kind.
type history struct {
	kind      kind
	nodes     map[uint32]*standing // by number
	successes int
}

// standing is how a kind fares on one boot of a node. A success resets all but boot and rate.
type standing struct {
	boot       uint64
	rate       float64
	likelihood float64 // of its failures in a row; 1 if nothing speaks against the node

	failures                          int // in a row, of tasks that had not failed before
	failedProbes, earlyProbes         int // all, and those while the other nodes still prepared the release
	failedAt                          time.Time
	slowest                           time.Duration // of these failures
	successesAtFirst, successesAtLast int           // history.successes at the first and the last of them
	errorType                         string        // of the last one
	message                           string

	isAlone  bool // all other nodes are busy, and none has tried such tasks
	probe    fsm.Key
	probedAt time.Time // zero if no probe runs
}

func (s *standing) isDoubted() bool  { return s != nil && s.likelihood < doubtBelow }
func (s *standing) isExcluded() bool { return s != nil && s.likelihood < excludeBelow }

// on returns the standing of a worker, nil if its current boot has had no outcome.
func (h *history) on(w *Worker) *standing {
	if s := h.nodes[w.Number]; s != nil && s.boot == w.Boot {
		return s
	}
	return nil
}

// isFailure reports whether a node may be to blame if an attempt ends for this reason.
func isFailure(reason string) bool {
	switch reason {
	case fsm.ReasonError, fsm.ReasonPanic, fsm.ReasonTimeout, fsm.ReasonCrash, fsm.ReasonMemory:
		return true
	}
	return false
}

// learn records how the running attempt of a task has ended, and reports whether its node is in doubt now.
func (p *Placer) learn(task *fsm.Task, f *fsm.Finish, workers func() []Worker, now time.Time) (isDoubted bool) {
	isEmpty := task.Open && f.Error == nil && f.Usage.GetSucceeded() == 0 // it has run no call
	if isEmpty || f.Error != nil && (!isFailure(f.Reason) || task.IsStopping()) {
		return false
	}
	o := &p.outcomes
	o.mu.Lock()
	defer o.mu.Unlock()
	h := o.historyOf(kindOf(task))
	s := h.nodes[task.NodeBoot.GetNode()]
	if boot := task.NodeBoot.GetBoot(); s == nil || s.boot != boot {
		s = &standing{boot: boot, rate: unknownRate, likelihood: 1}
		h.nodes[task.NodeBoot.GetNode()] = s
	}
	if f.Error == nil {
		*s = standing{boot: s.boot, rate: max(minRate, s.rate*(1-newOutcomeWeight)), likelihood: 1}
		h.successes++
		return false
	}
	s.rate += newOutcomeWeight * (1 - s.rate)
	isNews := !hasFailed(task) // otherwise the task is the likelier cause
	if isNews {
		s.addFailure(task, f, h.successes, now)
	}
	h.judge(p.witnesses(h, task, workers()), s, isNews)
	if s.isDoubted() && len(o.doubted) < maxRemembered {
		o.doubted[h.kind] = h
	}
	return s.isDoubted()
}

func (o *outcomes) historyOf(k kind) *history {
	h := o.all.newer[k]
	if h == nil {
		if h = cmp.Or(o.doubted[k], o.all.get(k)); h == nil {
			k = kind{strings.Clone(k.owner), strings.Clone(k.taskType), strings.Clone(k.where)}
			h = &history{kind: k, nodes: map[uint32]*standing{}}
		}
		o.all.put(h.kind, h)
	}
	return h
}

func (s *standing) addFailure(task *fsm.Task, f *fsm.Finish, successes int, now time.Time) {
	if !s.probedAt.IsZero() && s.probe == fsm.Key(task.Key) {
		s.failedProbes, s.probedAt = s.failedProbes+1, time.Time{}
	}
	if s.failures == 0 {
		s.successesAtFirst = successes
	}
	s.failures, s.failedAt, s.successesAtLast = s.failures+1, now, successes
	s.slowest = max(s.slowest, time.Duration(f.RunUs)*time.Microsecond)
	s.errorType, s.message = firstLine(f.Error.Type, 64), firstLine(f.Error.Message, 200)
}

// firstLine returns a copy of the beginning of a text, without characters that a terminal would interpret.
func firstLine(text string, maxBytes int) string {
	text, _, _ = strings.Cut(text[:min(len(text), maxBytes)], "\n")
	return strings.Clone(strings.Map(func(r rune) rune {
		if strconv.IsPrint(r) {
			return r
		}
		return ' '
	}, strings.ToValidUTF8(text, "")))
}

// witnesses are the nodes that could run a kind of task, and whose outcomes explain the failures of others.
type witnesses struct {
	standings []*standing
	running   int  // nodes without an outcome on which such tasks run
	hasOthers bool // there is a node that has neither
	prepares  bool // another node still prepares their release
}

func (p *Placer) witnesses(h *history, task *fsm.Task, workers []Worker) (seen witnesses) {
	queue, load := p.QueueOf(task), p.state.Load()
	work := fsm.Work{Type: task.Type, Needs: queue.Needs, Group: queue.Group}
	for i := range workers {
		switch w := &workers[i]; {
		case w.prepares(queue, task.Owner):
			seen.prepares = true
		case !w.Alive || !w.canRun(queue) || !w.serves(task.Owner):
		case h.on(w) != nil:
			seen.standings = append(seen.standings, h.on(w))
		case load[w.Number][work] > 0:
			seen.running++
		default:
			seen.hasOthers = true
		}
	}
	return seen
}

// judge renews the likelihoods after a failure on one node. It counts against that node if it is news, and it may
// clear the others.
func (h *history) judge(seen witnesses, failed *standing, isNews bool) {
	sum, others := unknownRate*float64(seen.running), seen.running+len(seen.standings)-1
	for _, s := range seen.standings {
		sum += s.rate
	}
	for _, s := range seen.standings {
		expected := 1.0 // the only node is never to blame
		if others > 0 {
			expected = (sum - s.rate) / float64(others)
		} else if seen.hasOthers || seen.prepares {
			expected = unknownRate
		}
		s.isAlone = others == 0 && !seen.prepares
		if others == 0 && seen.prepares {
			s.earlyProbes = s.failedProbes
		}
		if likelihood := math.Pow(expected, float64(s.failures)); s == failed && isNews || likelihood > s.likelihood {
			s.likelihood = likelihood
		}
	}
}

// reviewOutcomes ends the exclusions that nothing supports any longer. The failures in a row stay, so one more
// excludes the node again.
func (p *Placer) reviewOutcomes(now time.Time) {
	o := &p.outcomes
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.doubted, func(_ kind, h *history) bool {
		maps.DeleteFunc(h.nodes, func(number uint32, s *standing) bool {
			n := p.state.Node(number)
			return n.GetGone() || n.GetBoot() != s.boot
		})
		isDoubted := false
		for number, s := range h.nodes {
			if p.hasRecovered(number, s, now) {
				s.likelihood, s.probedAt = 1, time.Time{}
			}
			isDoubted = isDoubted || s.isDoubted()
		}
		return !isDoubted
	})
}

// hasRecovered reports whether a node's last failure is old, or its probe has run much longer than the failures did.
// Otherwise a large node would idle during a probe that takes hours. It forgets a probe that has ended without an
// outcome.
func (p *Placer) hasRecovered(number uint32, s *standing, now time.Time) bool {
	if s.probedAt.IsZero() {
		return now.Sub(s.failedAt) > excludeFor || now.Sub(s.failedAt) > doubtFor && !s.isExcluded()
	}
	age := now.Sub(s.probedAt)
	if task, _ := p.state.TaskByKey(s.probe); task.GetStatus() == fsm.Status_STARTED && task.NodeBoot.GetNode() == number {
		return age > max(minProof, 4*s.slowest)
	}
	if age > 2*time.Second { // until then, its log entry may be on its way
		s.probedAt = time.Time{}
	}
	return false
}

// Sickness says that a node fails a user's tasks of one type, while other nodes finish them.
type Sickness struct {
	Node               *fsm.Node
	Owner, Type        string
	Failures           int    // in a row
	ErrorType, Message string // of the last one; one short line each
}

// Sicknesses returns all of them, those with most failures first.
func (p *Placer) Sicknesses() (all []Sickness) {
	p.outcomes.mu.Lock()
	defer p.outcomes.mu.Unlock()
	for k, h := range p.outcomes.doubted {
		for number, s := range h.nodes {
			if s.likelihood >= reportBelow || s.failedProbes < minFailedProbes || h.successes == s.successesAtFirst {
				continue
			}
			if node := p.state.Node(number); node != nil && node.Boot == s.boot && !node.Down {
				all = append(all, Sickness{node, k.owner, k.taskType, s.failures, s.errorType, s.message})
			}
		}
	}
	slices.SortFunc(all, func(a, b Sickness) int {
		return cmp.Or(b.Failures-a.Failures, cmp.Compare(a.Node.Name, b.Node.Name), cmp.Compare(a.Type, b.Type))
	})
	return all
}
