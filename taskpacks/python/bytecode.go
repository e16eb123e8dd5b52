package python

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/internal/trees"
)

// This file compiles the modules of a taskpacks.Environment. Callers send no bytecode, because it differs on each
// machine. Without it, a worker needs seconds to import pandas.

// maxCompile limits the time for the bytecode of one package, because all packs wait in one line.
const maxCompile = 15 * time.Minute

// compileSoon adds bytecode to the caller's interpreter and to an environment, while tasks may already run.
func (s *shipment) compileSoon(env string) {
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	s.compilers.Go(func() {
		library, prefix := filepath.Join("lib", s.base.Library), s.base.Prefix
		if s.isConda() {
			prefix = env
		}
		for _, l := range s.pythonLayers {
			s.compileFolder(ctx, l, filepath.Join("prefix", library), prefix, library)
		}
		for _, isNeeded := range []bool{true, false} {
			for _, l := range s.layers {
				if isNeeded == (l.Kind == taskpacks.PartPackage && !l.Optional) {
					s.compileFolder(ctx, l, "site", env, s.site())
				}
			}
		}
	})
}

// compileFolder links the bytecode of a folder in a layer into the folder at below dir. If that fails, imports only
// take longer.
func (s *shipment) compileFolder(ctx context.Context, l layer, folder, dir, at string) {
	source := filepath.Join(l.dir, folder)
	info, err := os.Lstat(source)
	if err != nil || ctx.Err() != nil {
		return
	}
	// The key has the interpreter, because one that a caller has sent can write whatever it likes. It has the time,
	// because bytecode is void once its package is unpacked again.
	key := []string{"bytecode", source, s.base.Real, s.base.Version, info.ModTime().UTC().String()}
	out, err := trees.Keep(ctx, s.lease, key, func(out string) error {
		select {
		case s.o.Shipments.compiling <- struct{}{}:
			defer func() { <-s.o.Shipments.compiling }()
		case <-ctx.Done():
			return ctx.Err()
		}
		ctx, cancel := context.WithTimeout(ctx, maxCompile)
		defer cancel()
		program := process.Program{
			User: s.o.Host.NewUser(), Read: []string{l.dir}, Write: []string{out}, Background: true,
		}
		err := cmp.Or(s.o.Shipments.checkSpace(0), os.Remove(out), process.MakeFolder(out, program.User))
		if err == nil {
			_, err = s.step(ctx, s.base, program, "compile", source, filepath.Join(out, "files"))
		}
		return cmp.Or(err, s.o.Host.Share(out))
	})
	if err != nil {
		return
	}
	_, _, _ = trees.Get(ctx, s.lease, []string{"linked", out, dir}, func(string) (any, error) {
		return nil, cmp.Or(trees.Link(filepath.Join(out, "files"), dir, at, s.o.Shipments.checkSpace), s.o.Shipments.share(dir))
	})
}
