package confine

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"golang.org/x/sync/singleflight"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/light"
	"pytasks/node/packs"
	"pytasks/node/storage"
)

// Verdict says whether an invited node may call a method, or send a command.
type Verdict int

// The verdicts. What has no row in a table is Refused, too.
const (
	Refused Verdict = iota
	Allowed
	Checked // allowed after a check
)

// methodRule is a row of the table methods.
type methodRule struct {
	verdict Verdict
	// check answers a call in place of the ordinary handler, which it may use. Only Checked rows have one.
	check func(g *Guard, ctx context.Context, c call) ([]byte, error)
}

// call is a call of an invited node.
type call struct {
	from string
	body []byte
	next func(body []byte) ([]byte, error) // the ordinary handler
}

// methods classifies all methods between nodes. A test fails if one is missing.
var methods = map[string]methodRule{
	"do":        {Checked, (*Guard).do},
	"heartbeat": {Checked, (*Guard).heartbeat},

	"light.follow": {Checked, (*Guard).follow},
	"light.read":   {Checked, (*Guard).readRecords},
	"light.hurry":  {verdict: Allowed},

	"blob.read":     {Checked, (*Guard).readBlob},
	"blob.keep":     {Checked, (*Guard).keepBlob},
	"blob.keep_crc": {Checked, (*Guard).keepByCRC},

	// Package cluster answers these itself: the leader's log index, and who holds the log.
	"cluster.read": {verdict: Allowed}, "cluster.roster": {verdict: Allowed},

	// Refused: tasks of others.
	"task": {}, "wait": {}, "waitany": {}, "log": {}, "items": {}, "stack": {}, "progress": {}, "nudge": {},
	// Refused: other nodes, secrets, and what only an API with the whole excerpt needs.
	"name": {}, "report": {}, "secrets": {}, "tokenkey": {}, "apply": {}, "applied": {}, "envindex": {}, "pools": {},
	// Refused: elections and membership.
	"stepdown": {}, "cluster.grant": {}, "cluster.yield": {}, "cluster.adopt": {}, "cluster.place": {},
	"cluster.last": {}, "cluster.end": {}, "cluster.blobs": {}, "cluster.vote": {}, "cluster.remove": {},
	"cluster.ping": {}, "cluster.relieved": {}, "cluster.bye": {}, "cluster.reach": {}, "cluster.attached": {},
}

// Methods returns the verdict on each method between nodes.
func Methods() map[string]Verdict {
	verdicts := map[string]Verdict{}
	for name, rule := range methods {
		verdicts[name] = rule.verdict
	}
	return verdicts
}

// Cluster is what a Guard needs of the other nodes. Methods without a comment are those of cluster.Cluster.
type Cluster interface {
	IsLeader() bool
	Members() []cluster.Member
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
	CatchUp(context.Context) error // waits until the state has everything committed so far
}

// Config is what New needs. All fields are required.
type Config struct {
	State   *fsm.State
	Cluster Cluster
	Catalog *packs.Catalog
	Blobs   *storage.Blobs
	Source  *light.Source
	// OpenVariable returns a variable in clear text; see security.Env.Open.
	OpenVariable func(*fsm.EnvVariable) *fsm.EnvVariable
	// MaxFile limits a file from an invited node, and MaxUnclaimed all blobs that it has sent and that no task
	// refers to yet. Both are in bytes.
	MaxFile, MaxUnclaimed int64
}

// Guard answers the calls of invited nodes. It is safe for concurrent use.
type Guard struct {
	cfg     Config
	state   *fsm.State
	parsing chan struct{} // has an element for each large value that is in memory to be checked

	mu     sync.Mutex
	guests map[string]*guest // by node id; guarded by mu
}

// guest is what this node remembers about an invited node. Losing it only costs time.
type guest struct {
	id        string
	transfers chan struct{}      // has an element for each blob that it is sending
	receiving singleflight.Group // by digest and size

	choosing  sync.Mutex
	releases  map[string]bool                       // that it has got, by fsm.PackKey; guarded by choosing
	variables map[*fsm.EnvVariable]*fsm.EnvVariable // that it has got, by their records; guarded by choosing

	mu       sync.Mutex
	readable map[blob.Digest]bool    // blobs that it has been allowed to read; guarded by mu
	receipts map[blob.Digest]receipt // guarded by mu
	reserved int64                   // cost of the blobs that it is sending; guarded by mu
}

// New returns a guard.
func New(cfg Config) *Guard {
	return &Guard{cfg: cfg, state: cfg.State, parsing: make(chan struct{}, 2), guests: map[string]*guest{}}
}

// Handlers returns the value for cluster.Config.InvitedHandlers. ordinary has the handlers for all other nodes.
func (g *Guard) Handlers(ordinary map[string]cluster.Handler) map[string]cluster.Handler {
	invited := map[string]cluster.Handler{}
	for name, handler := range ordinary {
		switch rule := methods[name]; rule.verdict {
		case Allowed:
			invited[name] = handler
		case Checked:
			invited[name] = func(ctx context.Context, from string, body []byte) ([]byte, error) {
				if g.state.IsExcerpt() {
					return nil, fsm.ErrNoLog
				}
				ctx = context.WithValue(ctx, caughtUpKey{}, new(bool))
				next := func(body []byte) ([]byte, error) { return handler(ctx, from, body) }
				return rule.check(g, ctx, call{from, body, next})
			}
		case Refused:
		}
	}
	return invited
}

// guest returns what this node remembers about an invited node.
func (g *Guard) guest(id string) *guest {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.guests[id] == nil {
		maps.DeleteFunc(g.guests, func(id string, _ *guest) bool { return g.state.NodeCredential(id) == nil })
		g.guests[id] = &guest{
			id: id, transfers: make(chan struct{}, maxTransfers),
			readable: map[blob.Digest]bool{}, receipts: map[blob.Digest]receipt{},
		}
	}
	return g.guests[id]
}

// caughtUpKey is the key of a *bool in the context of a call: the state has all that the caller can know of.
type caughtUpKey struct{}

// require returns refusal unless a condition on the state is true. Before it refuses, it waits for the newest state,
// but only once in a call: after a map was cancelled, a call may have a thousand stale results.
func (g *Guard) require(ctx context.Context, refusal error, condition func() (bool, error)) error {
	if ok, err := condition(); ok || err != nil {
		return err
	}
	caughtUp := ctx.Value(caughtUpKey{}).(*bool)
	if *caughtUp {
		return refusal
	}
	if err := g.cfg.Cluster.CatchUp(ctx); err != nil {
		return err
	}
	*caughtUp = true
	if ok, err := condition(); ok || err != nil {
		return err
	}
	return refusal
}

func forbidden(what string) error { return fmt.Errorf("%w: %s", cluster.ErrForbidden, what) }
