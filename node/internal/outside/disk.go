package outside

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
)

// MethodCheck is what nodes call on each other, with a record. The answer is a path that has changed, or empty.
const MethodCheck = "outside.check"

// maxAsked is how many other nodes are asked about a record whose own node does not answer.
const maxAsked = 8

// Cluster is how a Disk reaches the other nodes.
type Cluster interface {
	// Peers returns the ids of the other nodes that are up.
	Peers() []string
	Call(ctx context.Context, id, method string, body []byte) ([]byte, error)
}

// Config is what New needs.
type Config struct {
	NodeID  string
	Cluster Cluster
	Roots   []string // the folders that tasks can read beside those of the system, without links; may be empty
	Own     []string // those of the node itself, which do not count
}

// Disk stands for the files that the tasks of one node can read. It is safe for concurrent use.
type Disk struct{ cfg Config }

// New returns a Disk.
func New(cfg Config) *Disk { return &Disk{cfg} }

// IsClosed reports whether tasks need no Watch.
func (d *Disk) IsClosed() bool { return len(d.cfg.Roots) == 0 }

// Check compares the record of a finished task with the disks. name is the one that the caller expects, or "" for any:
// the task may have run again since another one has named it.
func (d *Disk) Check(ctx context.Context, t *fsm.Task, name string) wire.OutsideCheck {
	own, text, hasRecord := strings.Cut(strings.TrimSuffix(t.Outside(), Partial), "\n")
	switch {
	case name == "" && !hasRecord && t.Status.Final():
		return wire.OutsideCheck{Prior: own}
	case name != "" && name != own:
		text = ""
	}
	return d.compare(ctx, text)
}

// Changed returns a path that differs from a result of Describe that stands alone, or "".
func (d *Disk) Changed(ctx context.Context, described string) string {
	_, text, _ := strings.Cut(described, "\n")
	return d.compare(ctx, text).Changed
}

func (d *Disk) compare(ctx context.Context, text string) wire.OutsideCheck {
	var r record
	if json.Unmarshal([]byte(text), &r) != nil {
		return wire.OutsideCheck{Changed: "the record of what an earlier call has read"}
	}
	peers := d.cfg.Cluster.Peers()
	for _, id := range slices.Concat([]string{r.Node, d.cfg.NodeID}, peers[:min(len(peers), maxAsked)]) {
		if changed, err := d.ask(ctx, id, []byte(text)); err == nil {
			return wire.OutsideCheck{Changed: string(changed), Prior: cmp.Or(r.Prior, Nothing)}
		}
	}
	return wire.OutsideCheck{Changed: "the set of nodes that can read " + strings.Join(r.Roots, " and ")}
}

func (d *Disk) ask(ctx context.Context, id string, text []byte) ([]byte, error) {
	if id == d.cfg.NodeID {
		return d.Answer(ctx, id, text)
	}
	return d.cfg.Cluster.Call(ctx, id, MethodCheck, text)
}

// Answer is the handler of MethodCheck. It fails unless the tasks of this node can read the same folders.
func (d *Disk) Answer(_ context.Context, _ string, text []byte) ([]byte, error) {
	var r record
	isForeign := func(root string) bool { return !slices.Contains(d.cfg.Roots, root) }
	if json.Unmarshal(text, &r) != nil || len(r.Roots) == 0 || slices.ContainsFunc(r.Roots, isForeign) {
		return nil, fsm.ErrNotFound
	}
	return []byte(r.firstChanged()), nil
}
