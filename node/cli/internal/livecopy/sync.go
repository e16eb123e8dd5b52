package livecopy

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/httpapi/wire"
	"pytasks/node/client"
)

const (
	askEvery = time.Second // for a new save
	// A download with more than largeSize bytes runs beside the others, so that a checkpoint holds up no log.
	largeSize, smallDownloads = 1 << 20, 8
)

// saved is a file of a save.
type saved struct {
	wire.ProgramFile
	Blocks []wire.ProgramBlock
}

// Follow updates the copy until ended is closed, and then once more. It stops at once if ctx ends.
func (c *Copy) Follow(ctx context.Context, ended <-chan struct{}) {
	var list wire.ProgramFiles
	var large sync.WaitGroup
	defer large.Wait()
	for digest, isLast := "", false; ctx.Err() == nil; {
		err := c.readList(ctx, &list, &digest)
		// The user may have deleted the copy.
		if _, gone := os.Stat(filepath.Join(c.names.Dir, recordFile)); gone != nil && err == nil {
			large.Wait()
			if _, err = c.open(); err != nil {
				c.report(ctx, err, true)
				return
			}
		}
		if err == nil && digest != "" {
			err = c.update(ctx, &list, &large, isLast)
		}
		if c.report(ctx, err, isLast); isLast {
			return
		}
		select {
		case <-ended:
			large.Wait()
			isLast = true
		case <-time.After(askEvery):
		case <-ctx.Done():
		}
	}
}

// report warns of an error, unless the next try may well work.
func (c *Copy) report(ctx context.Context, err error, isLast bool) {
	if local, ok := errors.AsType[*fs.PathError](err); ok {
		err, isLast = local.Err, true // its path may be a new one each time
	}
	if err != nil && ctx.Err() == nil && isLast {
		c.warn(c.names.Dir + " is not up to date: " + err.Error())
	}
}

// readList replaces a list and its digest if there is a new save.
func (c *Copy) readList(ctx context.Context, list *wire.ProgramFiles, digest *string) error {
	files, _, err := c.api.Files(ctx, c.program)
	i := slices.IndexFunc(files, func(f client.File) bool { return f.Name == wire.ProgramFilesName })
	if i < 0 || files[i].Digest == *digest {
		return err
	}
	var text bytes.Buffer
	var next wire.ProgramFiles
	if _, err = c.api.CopyFile(ctx, c.program, files[i].Digest, 0, &text); err == nil {
		err = json.Unmarshal(text.Bytes(), &next)
	}
	switch {
	case err != nil:
		return err
	case next.InPlace:
		c.warn("--live has nothing to copy, because the program writes to " + next.Root + " itself; watch that folder")
	case next.Parts == nil:
		c.warn("--live gets no files, because the program's node is too old; upgrade it")
		next.Files = nil
	case next.Count > len(next.Files):
		c.warn(fmt.Sprintf("%s has only the newest %d files", c.names.Dir, len(next.Files)))
	}
	*list, *digest = next, files[i].Digest
	return nil
}

// update removes and downloads what differs from a save. Unless it is the last time, large files may come later.
func (c *Copy) update(ctx context.Context, list *wire.ProgramFiles, large *sync.WaitGroup, isLast bool) (err error) {
	wanted := map[string]saved{} // its random order gives each large file a turn
	for _, f := range list.Files {
		wanted[f.Path] = saved{f, list.Blocks[f.Path]}
	}
	c.mu.Lock()
	have, busy := maps.Clone(c.files), c.busy
	c.mu.Unlock()
	for name, f := range have {
		if _, ok := wanted[name]; !ok && name != busy {
			err = errors.Join(err, c.remove(f))
		}
	}
	var small errgroup.Group
	small.SetLimit(smallDownloads)
	for name, f := range wanted {
		old, has := have[name]
		switch {
		case name == busy || slices.Contains(ignoreFiles, name) || has && slices.EqualFunc(old.Blocks, f.Blocks, isSame):
		case isLast || f.Size <= largeSize || hasGrown(old, f) && f.Size-old.Size <= largeSize:
			small.Go(func() error { return c.download(ctx, f, old) })
		case busy == "":
			busy = name
			c.setBusy(name)
			large.Go(func() {
				c.report(ctx, c.download(ctx, f, old), false)
				c.setBusy("")
			})
		}
	}
	return cmp.Or(err, small.Wait())
}

func (c *Copy) setBusy(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.busy = name
}
