package pool

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/config"
	"pytasks/scheduler"
)

var testNow = time.UnixMilli(1_800_000_000_000)

func ago(d time.Duration) int64 { return testNow.Add(-d).UnixMilli() }

func orderedAgo(d time.Duration) *order {
	return &order{Invitation: &fsm.Invitation{CreatedMs: ago(d)}}
}

// failedAgo returns an order that failed a second after it was made.
func failedAgo(d time.Duration, isClosed bool) *order {
	o := orderedAgo(d + time.Second)
	o.Failure, o.FailedMs, o.Closed = "no", ago(d), isClosed
	return o
}

// goneFor returns an order whose node has worked, and has been gone for some time.
func goneFor(d time.Duration, left bool) *order {
	o := orderedAgo(2 * time.Hour)
	o.Uses, o.credential, o.absent = 1, &fsm.NodeCredential{CreatedMs: o.CreatedMs, Left: left}, d
	return o
}

func upFor(d time.Duration) *order {
	o := goneFor(d, false)
	o.node = &fsm.Node{UpMs: ago(d)}
	return o
}

// joinedAgo returns an order whose node has not registered.
func joinedAgo(d time.Duration) *order {
	o := goneFor(d, false)
	o.credential.CreatedMs = ago(d)
	return o
}

func TestDecide(t *testing.T) {
	const s, m = time.Second, time.Minute
	tasks := func(n int, change ...func(*scheduler.Waiting)) []scheduler.Waiting {
		w := scheduler.Waiting{Queue: fsm.QueueKey{Pack: "p@1", Needs: fsm.Amounts{CPU: 1000}}, Owner: "ann", Count: n}
		for _, f := range change {
			f(&w)
		}
		return []scheduler.Waiting{w}
	}
	needs := func(a fsm.Amounts) func(*scheduler.Waiting) { return func(w *scheduler.Waiting) { w.Queue.Needs = a } }
	where := func(text string) func(*scheduler.Waiting) { return func(w *scheduler.Waiting) { w.Queue.Where = text } }
	hour := func(w *scheduler.Waiting) { w.TimeoutMs = time.Hour.Milliseconds() }
	cancels := func(p *config.Pool) { p.Cancel = []string{"scancel"} }
	lateOne := orderedAgo(8 * 24 * time.Hour)
	lateOne.Failure, lateOne.FailedMs = "late", ago(7*24*time.Hour)
	removed := orderedAgo(m)
	removed.Uses = 1
	inForeground := orderedAgo(11 * m)
	inForeground.hasProcess = true
	var inARow []*order
	for i := range 12 {
		inARow = append(inARow, failedAgo(time.Duration(20-i)*m, true))
	}
	// The pool has at most 3 machines with 4 CPUs, 8 GB and zone=eu. They idle for 5 minutes, and must join within 10.
	for name, tt := range map[string]struct {
		change  func(*config.Pool)
		orders  []*order
		waiting []scheduler.Waiting
		want    string
	}{
		"nothing waits":          {},
		"one task":               {waiting: tasks(1), want: "order 1"},
		"five tasks":             {waiting: tasks(5), want: "order 2"},
		"the maximum":            {waiting: tasks(200), want: "order 3"},
		"a few at a time":        {func(p *config.Pool) { p.Max = 50 }, nil, tasks(200), "order 8"},
		"memory runs out first":  {waiting: tasks(3, needs(fsm.Amounts{CPU: 1000, Memory: 5e9})), want: "order 3"},
		"tasks do not split":     {waiting: tasks(3, needs(fsm.Amounts{CPU: 2500})), want: "order 3"},
		"too large":              {waiting: tasks(1, needs(fsm.Amounts{CPU: 5000}))},
		"no GPU":                 {waiting: tasks(1, needs(fsm.Amounts{CPU: 1000, GPUs: 1}))},
		"unknown memory":         {func(p *config.Pool) { p.Memory = 0 }, nil, tasks(1, needs(fsm.Amounts{CPU: 1, Memory: 1})), ""},
		"its label":              {waiting: tasks(1, where("zone=eu")), want: "order 1"},
		"another label":          {waiting: tasks(1, where("zone=us"))},
		"too long":               {func(p *config.Pool) { p.TimeLimit = time.Hour }, nil, tasks(1, hour), ""},
		"short enough":           {func(p *config.Pool) { p.TimeLimit = 61 * m }, nil, tasks(1, hour), "order 1"},
		"enough are ordered":     {nil, []*order{orderedAgo(m), joinedAgo(s)}, tasks(8), ""},
		"one more":               {nil, []*order{orderedAgo(m)}, tasks(5), "order 1"},
		"running ones are full":  {nil, []*order{upFor(m), upFor(m)}, tasks(200), "order 1"},
		"silent ones count":      {nil, []*order{goneFor(20*s, false), goneFor(5*m, false), upFor(m)}, tasks(200), ""},
		"silent beyond its idle": {nil, []*order{goneFor(7*m, false), upFor(m), upFor(m)}, tasks(200), "end 1"},
		"silent, with cancel":    {cancels, []*order{goneFor(20*s, false), goneFor(2*m, false)}, nil, "end 1"},
		"it has just left":       {nil, []*order{goneFor(s, true), upFor(m), upFor(m)}, tasks(200), ""},
		"it has left":            {nil, []*order{goneFor(10*s, true)}, nil, "end 1"},
		"node rm":                {nil, []*order{removed}, nil, "end 1"},
		"it never registers":     {nil, []*order{joinedAgo(2 * m)}, nil, "end 1"},
		"timeout, with cancel":   {cancels, []*order{orderedAgo(11 * m)}, tasks(200), "end 1"},
		"timeout in foreground":  {nil, []*order{inForeground}, tasks(200), "end 1"},
		"timeout":                {nil, []*order{orderedAgo(11 * m)}, tasks(200), "late 1"},
		"late ones count":        {nil, []*order{lateOne, lateOne}, tasks(200), "order 1"},
		"cancel has failed":      {cancels, []*order{failedAgo(m, false), upFor(2 * m), upFor(2 * m)}, tasks(200), "end 1"},
		"a pause":                {nil, []*order{failedAgo(4*s, true)}, tasks(200), ""},
		"one after the pause":    {nil, []*order{failedAgo(6*s, true)}, tasks(200), "order 1"},
		"only one":               {nil, []*order{failedAgo(m, true), orderedAgo(s)}, tasks(200), ""},
		"failed together":        {nil, []*order{failedAgo(6*s, true), failedAgo(6*s, true)}, tasks(200), "order 1"},
		"failed twice":           {nil, []*order{failedAgo(m, true), failedAgo(9*s, true)}, tasks(200), ""},
		"the longest pause":      {nil, inARow, tasks(200), "forget 2"},
		"and its end":            {nil, inARow[:10], tasks(200), "order 1"},
		"a node has joined":      {nil, []*order{failedAgo(2*s, true), upFor(s)}, tasks(200), "order 2 forget 1"},
		"an old failure":         {nil, []*order{failedAgo(61*m, true)}, nil, "forget 1"},
	} {
		p := &pool{Pool: config.Pool{
			Max: 3, CPUs: 4, Memory: 8e9, Labels: []string{"zone=eu"}, IdleExit: 5 * m, StartTimeout: 10 * m,
		}, orders: tt.orders}
		if tt.change != nil {
			tt.change(&p.Pool)
		}
		if got := summary(decide([]*pool{p}, tt.waiting, testNow)[0]); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func summary(p plan) string {
	var parts []string
	for i, n := range []int{p.order, len(p.end), len(p.late), len(p.forget)} {
		if n > 0 {
			parts = append(parts, fmt.Sprint([]string{"order", "end", "late", "forget"}[i], " ", n))
		}
	}
	return strings.Join(parts, " ")
}

func TestDecideAmongPools(t *testing.T) {
	for name, tt := range map[string]struct {
		first, second []*order
		tasks         int
		want          [2]int
	}{
		"the first is preferred":     {tasks: 2, want: [2]int{2, 0}},
		"the second gets the rest":   {tasks: 3, want: [2]int{2, 1}},
		"the first has failed":       {first: []*order{failedAgo(time.Second, true)}, tasks: 2, want: [2]int{0, 2}},
		"the second has ordered one": {second: []*order{orderedAgo(time.Second)}, tasks: 1},
	} {
		small := config.Pool{Max: 2, CPUs: 1, StartTimeout: time.Minute}
		waiting := []scheduler.Waiting{{Queue: fsm.QueueKey{Needs: fsm.Amounts{CPU: 1000}}, Count: tt.tasks}}
		plans := decide([]*pool{{Pool: small, orders: tt.first}, {Pool: small, orders: tt.second}}, waiting, testNow)
		if got := [2]int{plans[0].order, plans[1].order}; got != tt.want {
			t.Errorf("%s: got orders %v, want %v", name, got, tt.want)
		}
	}
}

func TestDecideByWork(t *testing.T) {
	const s, m = time.Second, time.Minute
	for name, tt := range map[string]struct {
		each, arrival time.Duration
		coming, want  int
	}{
		"long calls":                   {each: time.Hour, arrival: m, want: 5},
		"long calls, two have ordered": {each: time.Hour, arrival: m, coming: 2, want: 3},
		"work for two machines":        {each: 10 * s, arrival: 3 * m, want: 2},
		"and those are coming":         {each: 10 * s, arrival: 3 * m, coming: 2},
		"over before one arrives":      {each: 10 * s, arrival: 15 * m},
	} {
		p := &pool{Pool: config.Pool{Max: 20, CPUs: 32, StartTimeout: m}, arrival: tt.arrival}
		for range tt.coming {
			p.orders = append(p.orders, orderedAgo(s))
		}
		waiting := scheduler.Waiting{Queue: fsm.QueueKey{Needs: fsm.Amounts{CPU: 1000}}, Count: 160, Slots: 2, Each: tt.each}
		if got := decide([]*pool{p}, []scheduler.Waiting{waiting}, testNow)[0].order; got != tt.want {
			t.Errorf("%s: got %d orders, want %d", name, got, tt.want)
		}
	}
}

func TestLearnArrival(t *testing.T) {
	const h, m = time.Hour, time.Minute
	for name, tt := range map[string]struct {
		orders       []*order // upFor has ordered two hours ago
		before, want time.Duration
	}{
		"the first guess":  {orders: []*order{orderedAgo(h)}, want: scheduler.FirstArrival},
		"the fastest":      {orders: []*order{upFor(2*h - 5*m), upFor(2*h - 3*m)}, before: m, want: 3 * m},
		"all have left":    {before: 3 * m, want: 3 * m},
		"a very long wait": {orders: []*order{upFor(m)}, want: maxArrival},
	} {
		if got := (&pool{orders: tt.orders}).learnArrival(tt.before); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
