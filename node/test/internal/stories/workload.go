package stories

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/node/test/history"
)

// Config is the configuration of a workload. All fields are required.
type Config struct {
	Nodes     []history.Node
	Transport http.RoundTripper
	// AdminToken returns a token with the scope admin that a node accepts.
	AdminToken func(history.Node) string
	// ReceiverURL is where the nodes reach the Workload, which is the http.Handler for its webhooks.
	ReceiverURL string
	// Seed determines what the users do. It is below 1,000,000. Workloads on one cluster run one after the
	// other, and need different seeds.
	Seed uint64
	// MaxFinished is the nodes' --max-finished, at least 150. Users flood the cluster with more than that.
	MaxFinished int
	// Duration is for how long users begin new stories. Pauses within stories are fractions of it.
	Duration time.Duration
	// Patience is how long after Duration the last stories may take, and how long each of Setup and Finish
	// may take.
	Patience time.Duration
}

// The users. None of them has a scope, except for the auditor.
const (
	quietUser = "quiet" // has a few tasks at a time, and deletes them
	hoarder   = "hoarder"
	auditor   = "auditor" // may read all tasks, until the user is removed
)

// busyUsers run several stories at a time, and leave more results than the cluster keeps.
var busyUsers = []string{"busy1", "busy2"}

// Workload is several users of a cluster. Call Setup while the cluster is healthy, Run while it has
// faults, and Finish when it is healthy again.
type Workload struct {
	cfg      Config
	receiver *receiver
	tokens   map[string]string // by user; constant after Setup
	inputs   atomic.Int64      // how many were given out
	clients  atomic.Uint64     // how many were created

	mu      sync.Mutex
	stories []*Story          // guarded by mu; the player of a story changes it without the lock
	repeats map[string]int    // how many stories with the cache each user has begun; guarded by mu
	latest  map[string]string // for each user, the path of a new task or workflow; guarded by mu
}

// New returns a workload.
func New(cfg Config) *Workload {
	return &Workload{
		cfg: cfg, receiver: newReceiver(),
		tokens: map[string]string{}, repeats: map[string]int{}, latest: map[string]string{},
	}
}

// ServeHTTP receives the requests of the webhooks.
func (w *Workload) ServeHTTP(out http.ResponseWriter, r *http.Request) { w.receiver.ServeHTTP(out, r) }

func (w *Workload) newClient(token func(history.Node) string) *client {
	return &client{cfg: &w.cfg, token: token, rng: rand.New(rand.NewPCG(w.cfg.Seed, w.clients.Add(1)))}
}

// Setup creates the users and the webhooks.
func (w *Workload) Setup(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Patience)
	defer cancel()
	const password = "only for tests"
	admin, nobody := w.newClient(w.cfg.AdminToken), w.newClient(func(history.Node) string { return "" })
	for _, name := range append([]string{quietUser, hoarder, auditor}, busyUsers...) {
		user := object{"name": name, "password": password, "allowed_tasks": []string{"stories.*"}}
		if name == auditor { // an earlier workload may have removed this user
			user["scopes"], user["restore"] = []string{"tasks:read"}, true
		}
		if err := admin.call(ctx, post("/users", user), nil); err != nil {
			return err
		}
		var login struct{ Token string }
		err := nobody.call(ctx, post("/token", map[string]string{"user": name, "password": password}), &login)
		if err != nil {
			return err
		}
		w.tokens[name] = login.Token
	}
	return w.receiver.register(ctx, admin)
}

// plot is a kind of story.
type plot struct {
	name string
	play func(*player, context.Context) error
}

// commonPlots are what every user does, and busyPlots what only busy users do.
var (
	commonPlots = []plot{
		{"workflow", (*player).runWorkflow},
		{"rerun", (*player).rerunWorkflow},
		{"cached tasks", (*player).repeatTasks},
		{"cached workflow", (*player).repeatWorkflow},
		{"replacing workflow", (*player).replaceWorkflow},
		{"running limit", (*player).limitRunning},
		{"rate limit", (*player).limitRate},
		{"read others", (*player).readOthers},
	}
	busyPlots = []plot{
		{"flood", (*player).flood},
		{"late rerun", (*player).rerunLate},
		{"cancelled workflow", (*player).cancelWorkflow},
		{"held equal call", (*player).passHeldCall},
	}
)

// Run lets all users play stories, and returns when the last one has ended.
func (w *Workload) Run(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Duration+w.cfg.Patience)
	defer cancel()
	until := time.Now().Add(w.cfg.Duration)
	var wg sync.WaitGroup
	again := func(user string, plots []plot, longestPause float64) {
		p := w.newPlayer(user)
		wg.Go(func() { p.playUntil(ctx, until, plots, longestPause) })
	}
	again(quietUser, commonPlots, 0.04)
	for _, user := range busyUsers {
		again(user, commonPlots, 0.1)
		again(user, busyPlots, 0.2)
	}
	once := func(user string, what plot) {
		p := w.newPlayer(user)
		wg.Go(func() {
			pause(ctx, p.randomTime(0.7))
			p.play(ctx, what)
		})
	}
	once(hoarder, plot{"hoard", (*player).hoard})
	once(auditor, plot{"removed reader", (*player).readAfterRemoval})
	if w.cfg.Seed%4 == 0 { // not always, because it doubles the number of tasks
		once(hoarder, plot{"many needs", (*player).queueManyNeeds})
	}
	outages := w.newClient(nil).rng
	wg.Go(func() { w.receiver.failUntil(ctx, until, outages, w.cfg.Duration/5) })
	wg.Wait()
}

// Finish waits until the webhooks have got their events. Then it removes them, and each user deletes all
// their tasks and workflows. It returns the record, which is incomplete if there is an error.
func (w *Workload) Finish(ctx context.Context) (*Record, error) {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.Patience)
	defer cancel()
	w.burdenWebhooks(ctx)
	r := &Record{Stories: w.stories}
	err := w.receiver.finish(ctx, w.newClient(w.cfg.AdminToken), r)
	for _, user := range append([]string{quietUser, hoarder}, busyUsers...) {
		w.newPlayer(user).play(ctx, plot{"delete all", (*player).deleteAll})
	}
	r.Stories = w.stories
	return r, err
}

// burdenWebhooks leaves the webhooks in a state from which they must recover without further events. One
// is behind what the cluster keeps. Another has over a hundred events that it refuses, before some that it
// accepts.
func (w *Workload) burdenWebhooks(ctx context.Context) {
	w.receiver.setDown(flakyHook)
	defer w.receiver.setDown()
	p, most := w.newPlayer(busyUsers[0]), w.cfg.MaxFinished
	for _, flood := range []struct {
		count     int
		isRefused bool
	}{{most, false}, {most * 3 / 4, true}, {5, false}} {
		p.play(ctx, plot{"flood", func(p *player, ctx context.Context) error {
			return p.runFlood(ctx, flood.count, flood.isRefused)
		}})
	}
}

// player plays the stories of a user, one after the other.
type player struct {
	*client
	load  *Workload
	user  string
	story *Story // the current one
}

func (w *Workload) newPlayer(user string) *player {
	return &player{client: w.newClient(func(history.Node) string { return w.tokens[user] }), load: w, user: user}
}

// playUntil plays all plots in a random order, again and again. longestPause is a fraction of
// Config.Duration.
func (p *player) playUntil(ctx context.Context, until time.Time, plots []plot, longestPause float64) {
	for {
		for _, i := range p.rng.Perm(len(plots)) {
			if !time.Now().Before(until) || ctx.Err() != nil {
				return
			}
			p.play(ctx, plots[i])
			pause(ctx, min(p.randomTime(longestPause), time.Until(until)))
		}
	}
}

// addStory adds a story to the record and returns it.
func (w *Workload) addStory(user, name string) *Story {
	w.mu.Lock()
	defer w.mu.Unlock()
	tag := fmt.Sprintf("story-%d-%d", w.cfg.Seed, len(w.stories)+1)
	s := &Story{Name: name, User: user, Tag: tag, Sent: time.Now(), Quiet: user == quietUser}
	w.stories = append(w.stories, s)
	return s
}

// play plays one story and records it.
func (p *player) play(ctx context.Context, what plot) {
	p.story = p.load.addStory(p.user, what.name)
	if err := what.play(p, ctx); err != nil {
		p.story.Stuck = err.Error()
	}
}

// randomTime returns a random duration, up to a fraction of Config.Duration.
func (p *player) randomTime(fraction float64) time.Duration {
	return time.Duration(p.rng.Float64() * fraction * float64(p.cfg.Duration))
}

// inputsPerSeed is how many inputs a workload has. The upper half is for calls with the cache.
const inputsPerSeed = 1_000_000

// newInputs returns inputs that no other story has.
func (p *player) newInputs(count int) []int {
	return p.inputsFrom(int(p.load.inputs.Add(int64(count)))-count+1, count)
}

// sharedInputs returns inputs that this user has not had before, but that the other users get, too.
func (p *player) sharedInputs() []int {
	const count = 3
	p.load.mu.Lock()
	defer p.load.mu.Unlock()
	p.load.repeats[p.user]++
	return p.inputsFrom(inputsPerSeed/2+count*p.load.repeats[p.user], count)
}

func (p *player) inputsFrom(first, count int) []int {
	inputs := make([]int, count)
	for i := range inputs {
		inputs[i] = int(p.cfg.Seed)*inputsPerSeed + first + i
	}
	return inputs
}

// submit sends tasks or a workflow, and reads the answer into v. It waits while the queue is full.
func (p *player) submit(ctx context.Context, path string, body, v any) error {
	r := post(path, body)
	r.key = fmt.Sprint(p.story.Tag, "-", p.rng.Uint64())
	for {
		a, err := p.ask(ctx, r)
		if err != nil {
			return err
		}
		if a.status != http.StatusTooManyRequests {
			return a.decode(v)
		}
		if p.story.QueueFull++; !pause(ctx, pollEvery) {
			return a.unexpected()
		}
	}
}

// filter returns the query parameter that selects the tasks of the story.
func (p *player) filter() string { return "tag=" + p.story.Tag }

// addRun adds a run to the story, with the tasks that the cluster has. It leaves out tasks whose workflow is
// gone, because nothing tells which step they belong to.
func (p *player) addRun(ctx context.Context, run Run) error {
	tasks, err := p.list(ctx, p.filter())
	if err != nil {
		return err
	}
	run.Tasks = slices.DeleteFunc(tasks, func(t Task) bool { return t.Workflow != "" && t.Step == "" })
	p.story.Runs = append(p.story.Runs, run)
	return nil
}

// conclude ends a story whose work has ended. The quiet user looks at the results once more and deletes
// them. The others delete them only sometimes.
func (p *player) conclude(ctx context.Context, workflows ...string) error {
	if p.story.Quiet {
		pause(ctx, p.randomTime(0.03))
		later, err := p.list(ctx, p.filter())
		if err != nil {
			return err
		}
		p.story.Later = &later
	} else if p.rng.IntN(4) > 0 {
		return nil
	}
	return p.delete(ctx, p.filter(), workflows)
}
