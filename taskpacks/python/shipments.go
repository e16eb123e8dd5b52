package python

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/python/internal/published"
	"pytasks/taskpacks/python/internal/trees"
)

// keepShipped is how long the packages of callers stay unpacked when no pack has them, and how often Run looks for
// those. A script that cannot be imported usually comes again soon.
const keepShipped = 10 * time.Minute

// Shipments keeps the files of each taskpacks.Environment, for all packs of a node.
type Shipments struct {
	store      *trees.Store
	host       *process.Host
	checkSpace func(size int64) error
	log        *slog.Logger

	failures  sync.Map // the errors of optional wheels, by key, so that not each script tries them again
	expected  chan part
	compiling chan struct{} // has an element while a process compiles bytecode
	isPublic  bool          // the umask lets all users read new files
}

// part is the tar file of a taskpacks.Part.
type part struct {
	sha256 string
	size   int64
	format string
	open   func() (io.ReadCloser, error)
}

// NewShipments returns Shipments in dir, which must be empty. checkSpace returns an error if its disk has no room for
// more bytes. It may call MakeRoom.
func NewShipments(dir string, host *process.Host, checkSpace func(size int64) error, log *slog.Logger) *Shipments {
	s := &Shipments{
		store: trees.New(dir), host: host, checkSpace: checkSpace, log: log.With("component", "packs"),
		expected: make(chan part, taskpacks.MaxParts), compiling: make(chan struct{}, 1),
	}
	if test := filepath.Join(dir, "umask"); os.Mkdir(test, 0o755) == nil {
		info, err := os.Stat(test)
		s.isPublic = os.Remove(test) == nil && err == nil && info.Mode().Perm() == 0o755
	}
	return s
}

// KeepIn makes unpacked packages and their bytecode outlast the node, in a folder on the same disk. Call it first.
func (s *Shipments) KeepIn(dir string) error {
	dir, err := process.RealPath(dir)
	if err != nil {
		return err
	}
	return cmp.Or(s.store.KeepIn(dir), s.host.Sandbox().Admit(dir))
}

// Expect makes Run unpack a part whose pack has yet to come, while the caller sends the other parts. It does not block.
func (s *Shipments) Expect(sha256 string, size int64, open func() (io.ReadCloser, error)) {
	select {
	case s.expected <- part{sha256, size, taskpacks.FormatTar, open}:
	default:
	}
}

// Run unpacks expected parts and removes unused files, until ctx ends.
func (s *Shipments) Run(ctx context.Context) error {
	tick := time.Tick(keepShipped)
	var group errgroup.Group
	group.SetLimit(unpacking)
	for {
		select {
		case p := <-s.expected:
			group.Go(func() error {
				lease := s.store.Lease()
				defer lease.Close()
				_, _ = s.unpack(ctx, lease, p) // what is no tar file fails at once; the pack reports other errors
				return nil
			})
		case <-tick:
			s.failures.Clear()
			if err := s.store.Sweep(keepShipped); err != nil {
				s.log.Warn("could not remove unused packages of callers", "err", err)
			}
		case <-ctx.Done():
			return group.Wait()
		}
	}
}

// CheckSpace returns an error if the disk has no room for more bytes.
func (s *Shipments) CheckSpace(size int64) error { return s.checkSpace(size) }

// MakeRoom removes all files that no pack has, however few bytes are wanted.
func (s *Shipments) MakeRoom(int64) { _ = s.store.Sweep(0) } // Run reports what cannot be removed

// unpack returns the folder with the files of a part.
func (s *Shipments) unpack(ctx context.Context, lease *trees.Lease, p part) (string, error) {
	return trees.Keep(ctx, lease, []string{"part" + p.format, s.modes(), p.sha256}, func(dir string) error {
		file, err := p.open()
		if err != nil {
			return err
		}
		defer file.Close()
		if p.format != taskpacks.FormatTar {
			return cmp.Or(published.Unpack(ctx, file, p.format, dir, s.CheckSpace), s.share(dir))
		}
		return cmp.Or(trees.Unpack(ctx, file, p.size, dir, s.CheckSpace), s.share(dir))
	})
}

// addFiles returns a folder with the large files of a part.
func (s *Shipments) addFiles(ctx context.Context, lease *trees.Lease, from Parts, files []taskpacks.PartFile) (string, error) {
	return trees.Keep(ctx, lease, []string{"files", s.modes(), fmt.Sprintf("%#v", files)}, func(dir string) error {
		for _, f := range files {
			content, err := from.Open(&taskpacks.Part{SHA256: f.SHA256, Size: f.Size})
			if err != nil {
				return err
			}
			if err := cmp.Or(trees.Add(dir, f.Path, f.Program, content), content.Close(), ctx.Err()); err != nil {
				return err
			}
		}
		return s.share(dir)
	})
}

// share is Host.Share for a folder that the node has filled itself. With the usual umask, tasks can read that already,
// and looking at each file would take a fifth of all the time. They only need to reach it.
func (s *Shipments) share(dir string) error {
	if !s.isPublic {
		return s.host.Share(dir)
	}
	return s.host.Sandbox().Admit(filepath.Dir(dir))
}

// modes returns a text that changes if the node starts with settings under which share gives files other modes.
func (s *Shipments) modes() string {
	if s.isPublic {
		return ""
	}
	return fmt.Sprint(s.host.Sandbox().SharedUser())
}
