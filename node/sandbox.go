package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"pytasks/node/config"
	"pytasks/taskpacks"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/sandbox"
)

// openSandbox opens the sandbox for the code of tasks, unless it is off. work is a folder for
// temporary files.
func (n *Node) openSandbox(work string) (err error) {
	if n.cfg.Isolation == config.IsolationOff {
		n.log.Warn("tasks can read the node's files and secrets, because --isolation is off")
		return nil
	}
	cfg := n.cfg.Sandbox(work, n.host.TokenDir)
	if n.host.TuneSandbox != nil {
		n.host.TuneSandbox(&cfg)
	}
	if n.sandbox, err = sandbox.Open(cfg); err != nil {
		return err
	}
	n.log.Info("tasks run in a sandbox", "layers", strings.Join(n.sandbox.Layers(), ", "))
	for _, gap := range n.sandbox.Gaps() {
		n.log.Warn(gap)
	}
	return nil
}

// openPack is packdir.Runtime.Open, but errors of the pack say so if the sandbox is their likely
// cause.
func (n *Node) openPack(ctx context.Context, dir, name string, packages []string) (*packdir.Opened, error) {
	opened, err := n.runtime.Open(ctx, dir, name, packages)
	if err != nil {
		if packdir.Traceback(err) != "" { // the pack's own code failed while it was imported
			if hint := n.sandbox.Hint(err.Error()); hint != "" {
				err = fmt.Errorf("%w. %s", err, hint)
			}
		}
		return nil, err
	}
	if opened.Manifest.Kind == taskpacks.PackWASM {
		return opened, nil
	}
	funcs := make([]taskpacks.Func, len(opened.Pack.Funcs))
	for i, f := range opened.Pack.Funcs {
		funcs[i] = taskpacks.NewFunc(f.Spec, func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
			result, err := f.Call(ctx, args)
			if n.cfg.Temporary && terminatedWithNode(ctx, err, n.accepting.Done()) {
				return nil, taskpacks.ErrMove
			}
			addHint(n.sandbox, err)
			return result, err
		})
		funcs[i].Offline, funcs[i].Stacks, funcs[i].Tags = f.Offline, f.Stacks, f.Tags
		funcs[i].CallsReady, funcs[i].InWorker = f.CallsReady, f.InWorker
	}
	opened.Pack.Funcs = funcs
	return opened, nil
}

// addHint adds the sandbox's explanation to the error of a task, if it has one.
func addHint(box *sandbox.Sandbox, err error) {
	var failure *taskpacks.Error
	if !errors.As(err, &failure) || failure.Reason != taskpacks.ReasonError {
		return
	}
	hint := box.Hint(failure.Message + "\n" + failure.Traceback)
	if hint == "" {
		return
	}
	// A client that raises the exception again shows the traceback, but not always the message. If the
	// exception has no description, the message is its argument, and must stay as it is.
	isException := len(failure.Classes) > 0
	if isException {
		failure.Traceback = strings.TrimRight(failure.Traceback, "\n") + "\n" + hint + ".\n"
	}
	if !isException || failure.Exception != nil {
		failure.Message += ". " + hint
	}
}
