package python

import (
	"context"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
)

// openCache returns the ~/.cache for the processes of a pack. Scripts and commands get that of their caller. The workers
// of an installed pack serve all users, so it has its own, which the next release by the same user gets again. The Call
// in ctx is that of the pack's sender.
func (o *Options) openCache(ctx context.Context) (*process.Cache, error) {
	if sender, _ := taskpacks.CallFrom(ctx); o.Manifest.Version != scriptVersion {
		return &process.Cache{Name: o.Manifest.Name + " " + sender.Account}, nil
	}
	return &process.Cache{PerAccount: true}, nil
}

// AddCache gives the program that runs the shell commands of a pack the ~/.cache of their callers.
func AddCache(ctx context.Context, o Options, p *process.Program) (err error) {
	p.Cache, err = o.openCache(ctx)
	return err
}
