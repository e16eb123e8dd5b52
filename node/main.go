package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"pytasks/node/cli"
	"pytasks/node/config"
	"pytasks/node/internal/interrupt"
	"pytasks/node/internal/loops"
	"pytasks/node/internal/memlimit"
	"pytasks/taskpacks"
	pythonclient "pytasks/taskpacks/python/client"
	"pytasks/taskpacks/sandbox"
)

// gcPercent replaces Go's default of 100 (see GOGC). A node has a small heap of about 20 MB and
// much short-lived garbage. Measured with 200, batches run a fifth faster and take 20 MB more
// memory.
const gcPercent = 200

// frugalGCPercent replaces gcPercent while more than callsPerCPU tasks run for each CPU. Their goroutines make the
// heap several times larger, and tasks that share a CPU mostly wait, so there is time to collect more often.
const frugalGCPercent, callsPerCPU = 40, 32

// memoryLimit is the process size in bytes above which the garbage collector runs more often. Large
// requests are copied several times on their way, and this keeps the copies from piling up. It is a
// soft limit, and rises if the node must keep more. GOMEMLIMIT replaces it with a fixed one.
const memoryLimit = 256 << 20

// version replaces the version of pytasks if the linker sets it: -X pytasks/node.version=v1.2.3.
var version string

// Main runs the command line, and does not return. packs are the packs of this program. The first
// SIGINT or SIGTERM stops the running command gracefully, the second one at once.
func Main(packs ...taskpacks.Pack) { runMain(ThisMachine, packs) }

// MainOn is Main with nodes that run on the given host. Tests use it to break nodes.
func MainOn(host Host, packs ...taskpacks.Pack) { runMain(func() Host { return host }, packs) }

// runMain calls host only when it opens a node, because a command may change the environment first.
func runMain(host func() Host, packs []taskpacks.Pack) {
	ctx := interrupt.Context(cli.ExitFailed)
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(gcPercent)
	}
	if os.Getenv("GOMEMLIMIT") == "" {
		memlimit.Follow(memoryLimit)
	}
	open := func(ctx context.Context, cfg config.Config) (cli.Node, error) {
		if err := cfg.Validate(); err != nil {
			return nil, err
		}
		var notHidden error
		if cfg.Isolation != config.IsolationOff {
			notHidden = sandbox.Hide()
		}
		p := &programNode{host: host(), packs: packs}
		if err := p.open(ctx, cfg); err != nil {
			return nil, err
		}
		if notHidden != nil {
			p.Log().Warn("other programs of this user may read the node's secrets from its memory", "err", notHidden)
		}
		return p, nil
	}
	os.Exit(cli.Program{Version: buildVersion(), Open: open}.Execute(ctx, os.Args[1:]))
}

// programNode is the node that the command line has opened. When its address changes, another boot of the node
// takes its place.
type programNode struct {
	host    Host
	packs   []taskpacks.Pack
	current atomic.Pointer[Node]
}

func (p *programNode) open(ctx context.Context, cfg config.Config) error {
	n, err := New(ctx, p.host, cfg, p.packs...)
	if err != nil {
		return err
	}
	if err := n.ExportLibraryMetrics(); err != nil { // this process has no other node
		return errors.Join(err, n.Close())
	}
	p.current.Store(n)
	return nil
}

// The methods of cli.Node go to the current boot.

func (p *programNode) URL() string              { return p.current.Load().URL() }
func (p *programNode) Reload()                  { p.current.Load().Reload() }
func (p *programNode) SetLogLevel(level string) { p.current.Load().SetLogLevel(level) }
func (p *programNode) Log() *slog.Logger        { return p.current.Load().log }

// Run runs the node, and opens it again whenever its address has changed.
func (p *programNode) Run(ctx context.Context) error {
	for {
		n := p.current.Load()
		moved, err := runBoot(ctx, n)
		if !moved || ctx.Err() != nil {
			return err
		}
		// The next boot tells the leader that no code of this one runs any more.
		if !n.exec.Close(moveTimeout) {
			return fmt.Errorf("%w, and some tasks do not stop; start the node again", errMoved)
		}
		if err := n.Close(); err != nil {
			return err
		}
		cfg := n.cfg // has the directory and the name that the pool gave it
		cfg.DataPool, cfg.LogLevel = "", n.logLevel.Level().String()
		if err := p.open(ctx, cfg); err != nil {
			return fmt.Errorf("%w, and the node could not start again: %w", errMoved, err)
		}
	}
}

const (
	// checkAddressEvery is how often a node checks an address that it has found itself.
	checkAddressEvery = 2 * time.Second
	// moveTimeout is how long the code of tasks may take to stop after the address has changed.
	moveTimeout = time.Minute
)

var errMoved = errors.New("the address of this machine has changed")

// runBoot runs a node until it stops, and reports whether it has stopped because of a new address. Meanwhile, it
// adapts the garbage collector of the process to the node's load.
func runBoot(ctx context.Context, n *Node) (moved bool, err error) {
	watching, stopWatching := context.WithCancel(context.WithoutCancel(ctx))
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	var watchers sync.WaitGroup
	if os.Getenv("GOGC") == "" {
		watchers.Go(func() { n.tuneGC(watching) })
	}
	if !n.cfg.Temporary && n.cluster.FoundAddress() { // a temporary node attaches instead
		watchers.Go(func() { moved = n.stopOnNewAddress(watching, stop) })
	}
	err = n.Run(ctx)
	stopWatching()
	watchers.Wait()
	return moved, err
}

// stopOnNewAddress stops the node when it needs a new address, and then returns true. It returns false when ctx
// ends. drain stops the node gracefully.
func (n *Node) stopOnNewAddress(ctx context.Context, drain func()) bool {
	for loops.Sleep(ctx, n.cluster.UntilBeat(checkAddressEvery)) {
		next := n.cluster.NewAddress()
		if next == "" || n.accepting.Err() != nil {
			continue
		}
		// A node that is alone does not need its address yet, so its tasks may finish first.
		if running, _, waiting := n.exec.Usage(); running+waiting > 0 && len(n.cluster.Members()) == 1 {
			continue
		}
		_, old := n.cluster.Addrs()
		n.log.Warn("the address of this machine has changed; starting the node again", "old", old, "new", next)
		if slices.Equal(n.cluster.Voters(), []string{n.dir.ID}) {
			drain()
		} else {
			n.Fail(errMoved) // the others cannot reach it, so it could hand nothing over
		}
		return true
	}
	return false
}

// tuneGC chooses between gcPercent and frugalGCPercent after each collection, until ctx ends. A timer would
// also wake an idle node.
func (n *Node) tuneGC(ctx context.Context) {
	for current := gcPercent; ; {
		collected := make(chan struct{})
		runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
		if !loops.Wait(ctx, collected) {
			return
		}
		percent := gcPercent
		if running, _, waiting := n.exec.Usage(); running+waiting > callsPerCPU*n.cfg.CPUs {
			percent = frugalGCPercent
		}
		if percent != current {
			current = percent
			debug.SetGCPercent(percent)
		}
	}
}

// LookUpSecrets makes tasks get the secrets that the cluster lacks from a function.
func (p *programNode) LookUpSecrets(lookup func(name string) (string, bool)) {
	p.current.Load().env.Fallback = lookup
}

// buildVersion returns the version of the program.
func buildVersion() string { return cmp.Or(version, pythonclient.PackageVersion()) }
