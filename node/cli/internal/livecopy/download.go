package livecopy

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"time"

	"pytasks/httpapi/wire"
)

const maxBlock = 4 << 20 // bytes

var errReplaced = errors.New("a later save has replaced a file during its download")

func isSame(a, b wire.ProgramBlock) bool { return a.SHA256 == b.SHA256 }

// hasGrown reports whether a file may only have got a new end. The hash of a block decides when that has arrived.
func hasGrown(old copied, f saved) bool {
	whole := max(0, len(old.Blocks)-1)
	return old.Local != "" && f.Size > old.Size && len(f.Blocks) > whole &&
		slices.EqualFunc(old.Blocks[:whole], f.Blocks[:whole], isSame)
}

// download brings a file up to date. One that has grown stays the same file, because TensorBoard and tail keep it open.
func (c *Copy) download(ctx context.Context, f saved, old copied) error {
	if !c.isIntact(old) {
		old.Blocks = nil
	} else if hasGrown(old, f) {
		done, err := c.write(ctx, f, old, old.Local)
		if done >= max(1, len(old.Blocks)) {
			return errors.Join(err, c.note(copied{Path: f.Path, Local: old.Local, Blocks: f.Blocks[:done]}))
		} else if !errors.Is(err, errReplaced) {
			return err
		}
	}
	part := recordFile + "-" + rand.Text()
	defer c.root.Remove(part) // fails after the rename
	if _, err := c.write(ctx, f, old, part); err != nil {
		return err
	}
	if old.Local == "" {
		c.mu.Lock()
		old.Local = c.names.Local(path.Clean(f.Path))
		c.mu.Unlock()
	}
	if err := cmp.Or(c.root.MkdirAll(path.Dir(old.Local), 0o777), c.makeRoom(old)); err != nil {
		return err
	}
	if err := c.root.Rename(part, old.Local); err != nil {
		return err
	}
	return c.note(copied{Path: f.Path, Local: old.Local, Blocks: f.Blocks})
}

// write writes the blocks of f to a file, which may be the old one, and returns how many that has then. It downloads only
// what the old file lacks, and checks each block first.
func (c *Copy) write(ctx context.Context, f saved, old copied, name string) (done int, err error) {
	out, err := c.root.OpenFile(name, os.O_WRONLY|os.O_CREATE, 0o666)
	if err != nil {
		return 0, err
	}
	defer func() { err = cmp.Or(err, out.Close()) }()
	local, _ := c.root.Open(old.Local) // if it fails, all blocks are downloaded
	defer local.Close()
	remote := &remoteFile{copy: c, path: f.Path}
	defer remote.close()
	offset, isInPlace := int64(0), name == old.Local
	for i, b := range f.Blocks {
		if isOld := i < len(old.Blocks) && isSame(old.Blocks[i], b); !isOld || !isInPlace {
			content, kept := make([]byte, min(max(0, b.Size), maxBlock)), 0
			if isOld || isInPlace {
				kept, _ = local.ReadAt(content, offset) // the rest is downloaded
			}
			if err := remote.readAt(ctx, content[kept:], offset+int64(kept)); err != nil {
				return i, err
			}
			if fmt.Sprintf("%x", sha256.Sum256(content)) != b.SHA256 {
				return i, errReplaced
			}
			if _, err := out.WriteAt(content, offset); err != nil {
				return i, err
			}
		}
		offset += b.Size
	}
	return len(f.Blocks), c.root.Chtimes(name, time.Time{}, f.Modified)
}

// remoteFile reads a file of the save. Neighbouring blocks share a request, so that they come from the same save.
type remoteFile struct {
	copy   *Copy
	path   string
	stream *io.PipeReader // may be nil
	offset int64          // of stream
}

func (r *remoteFile) readAt(ctx context.Context, p []byte, offset int64) error {
	if len(p) == 0 {
		return nil
	}
	if r.stream == nil || r.offset != offset {
		r.close()
		stream, w := io.Pipe()
		go func() { // it ends with the stream
			_, err := r.copy.api.CopySaved(ctx, r.copy.program, r.path, offset, w)
			w.CloseWithError(err)
		}()
		r.stream = stream
	}
	r.offset = offset + int64(len(p))
	_, err := io.ReadFull(r.stream, p)
	return err
}

func (r *remoteFile) close() {
	if r.stream != nil {
		r.stream.Close()
	}
}
