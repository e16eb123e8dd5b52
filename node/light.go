package node

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"

	"pytasks/fsm"
	"pytasks/fsm/results"
	"pytasks/node/internal/backend"
	"pytasks/node/internal/confine"
	"pytasks/node/internal/light"
	"pytasks/node/internal/loops"
	"pytasks/node/storage"
)

// startLightLoops starts both sides of package light, because the role of a node can change at any time.
func (n *Node) startLightLoops(start func(name string, run func(context.Context) error)) {
	follower := &light.Follower{
		Cluster: n.cluster, State: n.state, Executor: n.exec, Fatal: n.Fail, Logger: n.log.With("component", "light"),
	}
	start("excerpt", follower.Run)
	start("updates", func(ctx context.Context) error { return n.cluster.Lead(ctx, n.link.source.Lead) })
	start("tunnels", func(context.Context) error {
		err := n.tunnelServer.Serve(n.cluster.Tunnels())
		if errors.Is(err, http.ErrServerClosed) || errors.Is(err, net.ErrClosed) {
			return nil
		}
		return err
	})
}

// newGuard returns the part that answers the calls of invited nodes.
func (n *Node) newGuard() *confine.Guard {
	return confine.New(confine.Config{
		State: n.state, Cluster: n.link, Catalog: n.catalog, Blobs: n.blobs, Source: n.link.source,
		Values:       n.values,
		OpenVariable: n.env.Open, MaxFile: n.fileLimit,
		MaxUnclaimed: func() int64 { perUser, _ := n.uploadQuota(); return perUser },
	})
}

// loginWorks reports whether users can log in at this node. An invited node passes that on, and has no users or keys.
func (n *Node) loginWorks() bool { return n.isInvited() || n.upkeep.LoginWorks() }

// packState is the state as package packs reads it.
type packState struct {
	*fsm.State
	link *link
}

// PackTasks returns the number of unfinished tasks that need an fsm.PackKey. A light node asks the leader. It
// needs the number only to describe a pack that it has just installed, so an error counts as none.
func (s packState) PackTasks(key string) int {
	if !s.IsExcerpt() {
		return s.State.PackTasks(key)
	}
	ctx, cancel := context.WithTimeout(context.Background(), backend.FreshTimeout)
	defer cancel()
	count, _ := light.NewReader(ctx, s.link, 0).PackTasks(key)
	return count
}

// taskFiles implements executor.Files.
type taskFiles struct {
	*storage.Files
	link *link
}

// FindFile returns the size of a file that a task has got from elsewhere. A light node asks the leader, and waits
// for one if necessary. It finds only the user's own files, which are all that a task may return.
func (f taskFiles) FindFile(ctx context.Context, digest [32]byte, user string, mayUse func(string) bool) (int64, error) {
	for {
		size, err := f.Files.FindFile(ctx, digest, user, mayUse)
		if errors.Is(err, fsm.ErrNoLog) {
			if err = f.link.CatchUp(ctx); err == nil {
				size, err = light.NewReader(ctx, f.link, f.link.state.Applied()).OwnFile(digest, user)
			}
		}
		if err == nil || errors.Is(err, fsm.ErrNotFound) || !f.link.state.IsExcerpt() {
			return size, err
		}
		if !loops.Sleep(ctx, backend.RetryLeader) {
			return 0, err
		}
	}
}

// apiFiles implements httpapi.Files.
type apiFiles struct{ taskFiles }

// Serve is storage.Files.Serve with the address of the holder instead of its id.
func (f apiFiles) Serve(ctx context.Context, b *fsm.Blob) (io.ReadSeekCloser, string, error) {
	content, holder, err := f.Files.Serve(ctx, b)
	if holder != "" {
		holder = f.link.state.NodeByID(holder).GetHttp()
	}
	return content, holder, err
}

// stepResults implements executor.Results.
type stepResults struct {
	link   *link
	reader results.Reader
}

// Args returns the arguments of a task with results in place of the references to them; see executor.Results.
func (r *stepResults) Args(
	ctx context.Context, index uint64, t *fsm.Task, args []byte, limit int,
) (*results.Filled, error) {
	if r.link.state.IsExcerpt() {
		remote := r.reader
		remote.State = light.NewReader(ctx, r.link, index)
		return remote.Args(ctx, t, args, limit)
	}
	if err := r.link.state.WaitApplied(ctx, index); err != nil {
		return nil, err
	}
	return r.reader.Args(ctx, t, args, limit)
}
