package confine

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/singleflight"

	"pytasks/cluster"
	"pytasks/cluster/blob"
	"pytasks/fsm"
	"pytasks/node/internal/folders"
	"pytasks/node/internal/light"
	"pytasks/node/internal/outside"
	"pytasks/node/internal/values"
	"pytasks/node/packs"
	"pytasks/node/storage"
)

// methodCheck answers a call of an invited node in place of the ordinary handler, which it may use.
type methodCheck func(g *Guard, ctx context.Context, c call) ([]byte, error)

// call is a call of an invited node.
type call struct {
	from string
	body []byte
	next func(body []byte) ([]byte, error) // the ordinary handler
}

// methods classifies all methods between nodes. nil means refused, and so does a missing row, which fails a test.
var methods = map[string]methodCheck{
	"do": (*Guard).do, "heartbeat": (*Guard).heartbeat,
	"light.follow": (*Guard).follow, "light.read": (*Guard).readRecords, "light.hurry": (*Guard).allow,
	"blob.read": (*Guard).readBlob, "blob.keep": (*Guard).keepBlob, "blob.put": (*Guard).putBlob,
	values.MethodRead: (*Guard).readValue, values.MethodInputs: (*Guard).readInputs,
	values.MethodUnwanted: nil, values.MethodFetch: nil, values.MethodFind: nil,
	folders.MethodRead: (*Guard).readFolder, folders.MethodKeep: nil, folders.MethodSees: nil,
	outside.MethodCheck: nil,
	// Package cluster answers these itself: the leader's log index, and who holds the log.
	"cluster.read": (*Guard).allow, "cluster.roster": (*Guard).allow,

	// The tasks of others.
	"task": nil, "wait": nil, "waitany": nil, "log": nil, "items": nil, "stack": nil, "progress": nil, "nudge": nil,
	"output": nil, "send": nil, "mailbox": nil,
	// Other nodes, secrets, and what only an API with the whole excerpt needs.
	"name": nil, "report": nil, "secrets": nil, "tokenkey": nil, "apply": nil, "applied": nil, "envindex": nil,
	"pools": nil, "blob.keep_to_read": nil, "blob.follow": nil,
	// Elections and membership.
	"stepdown": nil, "cluster.grant": nil, "cluster.yield": nil, "cluster.adopt": nil, "cluster.place": nil,
	"cluster.last": nil, "cluster.end": nil, "cluster.blobs": nil, "cluster.vote": nil, "cluster.remove": nil,
	"cluster.ping": nil, "cluster.relieved": nil, "cluster.bye": nil, "cluster.reach": nil, "cluster.attached": nil,
}

func (*Guard) allow(_ context.Context, c call) ([]byte, error) { return c.next(c.body) }

// allowIf is allow after require.
func (g *Guard) allowIf(ctx context.Context, c call, refusal error, condition func() (bool, error)) ([]byte, error) {
	if err := g.require(ctx, refusal, condition); err != nil {
		return nil, err
	}
	return c.next(c.body)
}

// Methods returns the names of the classified methods, whether they are refused or not.
func Methods() []string { return slices.Sorted(maps.Keys(methods)) }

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
	Values  *values.Store
	// OpenVariable returns a variable in clear text; see security.Env.Open.
	OpenVariable func(*fsm.EnvVariable) *fsm.EnvVariable
	// MaxFile limits a file from an invited node, and MaxUnclaimed all blobs that it has sent and that no task
	// refers to yet. Both are in bytes.
	MaxFile, MaxUnclaimed func() int64
}

// Guard answers the calls of invited nodes. It is safe for concurrent use.
type Guard struct {
	cfg     Config
	state   *fsm.State
	parsing chan struct{} // has an element for each large value that is in memory to be checked
	window  blob.Window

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
		check := methods[name]
		if check == nil {
			continue
		}
		invited[name] = func(ctx context.Context, from string, body []byte) ([]byte, error) {
			if g.state.IsExcerpt() {
				return nil, fsm.ErrNoLog
			}
			next := func(body []byte) ([]byte, error) { return handler(blob.FromInvited(ctx), from, body) }
			return check(g, context.WithValue(ctx, caughtUpKey{}, new(bool)), call{from, body, next})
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
		g.guests[id] = &guest{id: id, transfers: make(chan struct{}, maxTransfers), receipts: map[blob.Digest]receipt{}}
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
