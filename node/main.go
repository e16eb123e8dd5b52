package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"sync"
	"syscall"

	"pytasks/node/cli"
	"pytasks/node/config"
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
	ctx, stop := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGTERM)
	go func() {
		stop(fmt.Errorf("stopped by a signal: %s", <-signals))
		fmt.Fprintf(os.Stderr, "pytasks: %s again: stopping at once\n", <-signals)
		os.Exit(cli.ExitFailed)
	}()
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
		n, err := New(ctx, host(), cfg, packs...)
		if err != nil {
			return nil, err
		}
		if notHidden != nil {
			n.log.Warn("other programs of this user may read the node's secrets from its memory", "err", notHidden)
		}
		if err := n.ExportLibraryMetrics(); err != nil { // this process has no other node
			return nil, errors.Join(err, n.Close())
		}
		return programNode{n}, nil
	}
	os.Exit(cli.Program{Version: buildVersion(), Open: open}.Execute(ctx, os.Args[1:]))
}

// programNode is a node that the command line has opened.
type programNode struct{ *Node }

// Run runs the node, and adapts the garbage collector of the process to its load.
func (n programNode) Run(ctx context.Context) error {
	if os.Getenv("GOGC") == "" {
		var tuning sync.WaitGroup
		defer tuning.Wait()
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		tuning.Go(func() { n.tuneGC(ctx) })
	}
	return n.Node.Run(ctx)
}

// tuneGC chooses between gcPercent and frugalGCPercent after each collection, until ctx ends. A timer would
// also wake an idle node.
func (n programNode) tuneGC(ctx context.Context) {
	for current := gcPercent; ; {
		collected := make(chan struct{})
		runtime.AddCleanup(new(*byte), func(c chan struct{}) { close(c) }, collected)
		select {
		case <-collected:
		case <-ctx.Done():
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
func (n programNode) LookUpSecrets(lookup func(name string) (string, bool)) { n.env.Fallback = lookup }

// buildVersion returns the version of the program.
func buildVersion() string { return cmp.Or(version, pythonclient.PackageVersion()) }
