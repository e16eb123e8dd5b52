package python

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/client"
)

// modelFiles are Parts that also have the files of taskpacks.Models.
type modelFiles interface {
	// OpenModel fetches the file if necessary. Without a deadline in ctx, that may take as long as it needs.
	OpenModel(ctx context.Context, f *taskpacks.ModelFile) (io.ReadCloser, error)
}

// openCache returns the ~/.cache for the processes of a pack, when this node has the files of its models. Scripts and
// commands get that of their caller. The workers of an installed pack serve all users, so it has its own, which the next
// release by the same user gets again. The Call in ctx is that of the pack's sender.
func (o *Options) openCache(ctx context.Context) (*process.Cache, error) {
	if sender, _ := taskpacks.CallFrom(ctx); o.Manifest.Version != scriptVersion {
		return &process.Cache{Name: o.Manifest.Name + " " + sender.Account}, nil
	}
	models, err := taskpacks.ReadModels(o.Dir)
	if models == nil {
		return &process.Cache{PerAccount: true}, err
	}
	from, ok := o.Parts.(modelFiles)
	if !ok {
		return nil, fmt.Errorf("only a node can open a pack with the file %s; remove it", taskpacks.ModelsFile)
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(unpacking)
	for _, m := range models.Models {
		for _, i := range rand.Perm(len(m.Files)) { // so nodes that start together can fetch from each other
			group.Go(func() error {
				if f := m.Files[i]; f.Size > 0 && ctx.Err() == nil {
					file, err := o.Parts.Open(&taskpacks.Part{SHA256: f.SHA256, Size: f.Size})
					if err != nil {
						return fmt.Errorf("fetch the model %s: %w", m.Name, err)
					}
					return file.Close()
				}
				return ctx.Err()
			})
		}
	}
	return &process.Cache{PerAccount: true, Models: models, Open: from.OpenModel}, group.Wait()
}

// asOwner returns the context for the first import of a pack with models. An invited node does not know its sender.
func asOwner(ctx context.Context, cache *process.Cache) context.Context {
	call, _ := taskpacks.CallFrom(ctx)
	if m := cache.Models; m != nil && !strings.Contains(call.Account, "@") {
		call.Account = m.Owners[len(m.Owners)-1]
	}
	return taskpacks.WithCall(ctx, call)
}

// siteCustomize gives runner/base/hub.py to each Python that a command starts. Then it steps aside for the module of that
// name which the Python may have itself.
const siteCustomize = `import os, sys
if sys.version_info >= (3, 8):
    from _pytasks_hub.hub import Hub
    from _pytasks_hub.patches import after_import
    Hub("", False).install(after_import)
sys.path.remove(os.path.dirname(__file__))
own = sys.modules.pop(__name__)
try:
    import sitecustomize
except ImportError:
    sys.modules[__name__] = own
`

// AddCache gives the program that runs the shell commands of a pack the ~/.cache of their callers.
func AddCache(ctx context.Context, o Options, p *process.Program) (err error) {
	if p.Cache, err = o.openCache(ctx); err != nil || p.Cache.Models == nil {
		return err
	}
	site := filepath.Join(o.Dir, ".pytasks-site")
	err = cmp.Or(os.RemoveAll(site), os.MkdirAll(filepath.Join(site, "_pytasks_hub"), 0o755),
		os.WriteFile(filepath.Join(site, "sitecustomize.py"), []byte(siteCustomize), 0o444))
	files := client.Files()
	for _, name := range []string{"pytasks/_runner/base/hub.py", "pytasks/_base/patches.py"} {
		err = errors.Join(err, os.WriteFile(filepath.Join(site, "_pytasks_hub", filepath.Base(name)), files[name], 0o444))
	}
	p.Env = append(slices.Clip(p.Env), strings.TrimSuffix("PYTHONPATH="+site+":"+lookup(p.Env, "PYTHONPATH"), ":"))
	return err
}
