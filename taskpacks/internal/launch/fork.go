package launch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/sandbox"
)

// This file makes a process by asking a template to fork. runner/forks/child.py is the other side.

// ErrStale means that a template does not suit a call any more, or has no room for it. A new one would.
var ErrStale = errors.New("the template is out of date")

// templateFolder is a taskpacks.FolderCopy that can give forks theirs. See forks.go in package folders.
type templateFolder interface {
	Reserve(count int) ([]taskpacks.FolderPlace, error)
	Forks() func(context.Context) (taskpacks.FolderCopy, error)
	WatchFork(taskpacks.Fork) error
}

// templateWatch is the same for a taskpacks.OutsideWatch.
type templateWatch interface {
	StartFork(template taskpacks.OutsideWatch, folder taskpacks.FolderCopy, hasOwnUser bool, fork taskpacks.Fork) error
}

// Template is a process that has loaded its program, and forks. It is safe for concurrent use.
type Template struct {
	process *Process
	orders  *net.UnixConn
	newCopy func(context.Context) (taskpacks.FolderCopy, error) // nil without a folder
}

// Reserve adds the copies that forks may get to what their template may use. f may be nil.
func (f *CallerFolder) Reserve(count int, to *sandbox.Forks) error {
	if f == nil {
		return nil
	}
	folder, ok := f.FolderCopy.(templateFolder)
	if !ok {
		return errors.ErrUnsupported
	}
	places, err := folder.Reserve(count)
	for _, place := range places {
		to.Read, to.Write = append(to.Read, place.Top), append(to.Write, place.Top+place.Path, place.Notes)
	}
	return err
}

// NewTemplate takes a process that was started with Spec.Forks, and the node's end of its socket. It closes the
// process's folder, which may be nil, and ends its trap: the kernel allows a fork only one listener.
func NewTemplate(g *Process, orders *net.UnixConn, folder *CallerFolder) *Template {
	t := &Template{process: g, orders: orders}
	if folder != nil {
		t.newCopy = folder.FolderCopy.(templateFolder).Forks()
		folder.Close()
	}
	if g.outside != nil {
		g.outside.Stop()
	}
	return t
}

// NewCallerFolder is the function with this name for a fork.
func (t *Template) NewCallerFolder(ctx context.Context) (*CallerFolder, error) {
	if t.newCopy == nil {
		return nil, nil
	}
	own, err := t.newCopy(ctx)
	if errors.Is(err, taskpacks.ErrOldFile) {
		return nil, ErrStale
	} else if err != nil {
		return nil, err
	}
	call, _ := taskpacks.CallFrom(ctx)
	return &CallerFolder{FolderCopy: own, workDir: call.Folder.WorkDir()}, nil
}

// order asks a template for a fork.
type order struct {
	Env     map[string]string `json:"env"` // the variables that differ from the template's
	Home    string            `json:"home"`
	Dir     string            `json:"dir"`
	Root    bool              `json:"root"` // these say which descriptors follow the socket
	Ruleset bool              `json:"ruleset"`
}

// movingVariables name the folders of one process.
var movingVariables = []string{"HOME", "TMPDIR", "_PYTASKS_FOLDER_TOP", "_PYTASKS_FOLDER_NOTES"}

// orderFor returns ErrStale if a library of the template may have read another value of a variable.
func (t *Template) orderFor(p *Spec, env []string) (order, error) {
	o := order{Env: map[string]string{}, Home: p.Home, Dir: cmp.Or(p.Dir, p.Home)}
	for _, variable := range env {
		switch name, value, _ := strings.Cut(variable, "="); {
		case slices.Contains(movingVariables, name):
			o.Env[name] = value
		case !slices.Contains(t.process.env, variable):
			return o, ErrStale
		}
	}
	return o, nil
}

// fork is forkExec and Adopt for a fork. After an error, the group is gone.
func (g *Process) fork(p *Spec, plan *sandbox.Plan, files []*os.File) error {
	f, entrance, err := p.From.order(p, plan, g.env, files)
	if err != nil {
		g.Discard()
		return err
	}
	defer f.socket.Close() // a fork that has not been told to go on then exits
	defer context.AfterFunc(p.Context, func() { f.socket.SetDeadline(time.Unix(1, 0)) })()
	stop := entrance.Close
	if g.outside != nil {
		stop = func() { entrance.Close(); g.outside.Stop() }
		err = g.outside.(templateWatch).StartFork(p.From.process.outside, p.Folder.copy(), p.User != 0, f)
	}
	if p.Folder != nil && err == nil {
		err = p.Folder.FolderCopy.(templateFolder).WatchFork(f)
	}
	if err == nil {
		err = f.finish()
	}
	if err != nil {
		g.Discard()
		stop()
		return err
	}
	go func() {
		g.Wait()
		<-g.Done
		stop()
	}()
	if err := g.Adopt(f.PID()); err != nil {
		return err
	}
	_, _ = f.socket.Write([]byte{0}) // if it has died, its pipes tell
	return nil
}

// order sends the order for a fork. The caller must close the results.
func (t *Template) order(p *Spec, plan *sandbox.Plan, env []string, files []*os.File) (*fork, *sandbox.Entrance, error) {
	o, err := t.orderFor(p, env)
	if err != nil || plan.Shows() != t.process.shows {
		return nil, nil, ErrStale
	}
	entrance, err := plan.Entrance()
	if err != nil {
		return nil, nil, err
	}
	ours, theirs, err := NewSocket()
	if err != nil {
		entrance.Close()
		return nil, nil, err
	}
	defer theirs.Close()
	o.Root, o.Ruleset = entrance.Root != nil, entrance.Ruleset != nil
	text, _ := json.Marshal(o) // cannot fail
	files = slices.DeleteFunc(append(slices.Clip(files), theirs, entrance.Root, entrance.Ruleset), isNil)
	if err := send(t.orders, text, files); err != nil {
		entrance.Close()
		return nil, nil, errors.Join(fmt.Errorf("%w: %w", ErrStale, err), ours.Close())
	}
	return &fork{socket: ours}, entrance, nil
}

func isNil(f *os.File) bool { return f == nil }
