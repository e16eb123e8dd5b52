package up

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"pytasks/node/config"
)

// diskTimeout is how long a shared path may take to answer. A file server that is down never does.
const diskTimeout = 5 * time.Second

var errOwnFolder = errors.New("it would give tasks the node's secret; share a folder that has only data")

// sharing lists the paths that tasks may read and write on all nodes. The hosts keep it, so that it is the same for
// every laptop. The highest revision counts, because a host may have been away during a change.
type sharing struct {
	Revision int
	Paths    []string // sorted; absolute, or below "~/"
}

// planSharing applies Config.Share and Config.Unshare to what the hosts remember.
func (r *run) planSharing() error {
	for _, h := range r.hosts {
		if h.Shared != nil && h.Shared.Revision > r.shared.Revision {
			r.shared = *h.Shared
		}
	}
	paths := slices.Clone(r.shared.Paths)
	for _, given := range r.Share {
		paths = append(paths, path.Clean(given))
	}
	for _, given := range r.Unshare {
		if !slices.Contains(r.shared.Paths, path.Clean(given)) {
			return fmt.Errorf("--unshare %q: the shared paths are %q", given, r.shared.Paths)
		}
		paths = slices.DeleteFunc(paths, func(p string) bool { return p == path.Clean(given) })
	}
	if paths = slices.Compact(slices.Sorted(slices.Values(paths))); !slices.Equal(paths, r.shared.Paths) {
		r.shared = sharing{r.shared.Revision + 1, paths}
	}
	if old := r.where(func(h *host) bool { return h.Shared == nil }); len(old) > 0 && len(paths) > 0 {
		return fmt.Errorf("pytasks %s cannot share %q; use a newer release, or --unshare", old[0].Version, paths)
	}
	return nil
}

// CheckShared returns an error if a path cannot be in Config.Share.
func CheckShared(given string) error {
	switch clean := path.Clean(given); {
	case !strings.HasPrefix(clean, "/") && !strings.HasPrefix(clean, "~/"):
		return errors.New("use an absolute path, or one inside the home on the machines, such as '~/data'")
	case strings.Contains(clean, ",") || strings.ContainsFunc(clean, unicode.IsControl) || !utf8.ValidString(clean) ||
		strings.TrimSpace(clean) != clean:
		return errors.New("a node cannot take a path with a comma, a control character or a space at its end; " +
			"repeat the flag for several paths, or share a link to the folder")
	}
	return nil
}

// locate returns where a shared path is on this host, or why the node cannot open it.
func (f folder) locate(shared string) (string, error) {
	if inside, ok := strings.CutPrefix(shared, "~/"); ok {
		home, _ := os.UserHomeDir() // CheckShared refuses a relative path
		shared = filepath.Join(home, inside)
	}
	done := make(chan error, 1)
	go func() { // nobody waits for it, because the call cannot be interrupted
		real, err := filepath.EvalSymlinks(shared)
		own, _ := filepath.EvalSymlinks(string(f))
		real = strings.TrimSuffix(real, "/") + "/"
		if err == nil && (strings.HasPrefix(own+"/", real) || strings.HasPrefix(real, own+"/")) {
			err = errOwnFolder
		}
		done <- errors.Join(err, CheckShared(shared))
	}()
	select {
	case err := <-done:
		return shared, err
	case <-time.After(diskTimeout):
		return shared, errors.New("its disk does not answer")
	}
}

// checkSharing reports whether the node must restart to open the right paths. It warns about missing ones.
func (a *agent) checkSharing(want sharing) (differs bool, err error) {
	var found, opened []string
	for _, shared := range want.Paths {
		switch here, err := a.locate(shared); {
		case errors.Is(err, errOwnFolder):
			return false, fmt.Errorf("cannot share %q: %w", here, err)
		case err != nil:
			a.note("warning: tasks here cannot use %q (%v); create or mount it and run `pytasks up` again, or use "+
				"--unshare. For the home on this machine, write '~/data' with the quotes", here, err)
		default:
			found = append(found, here)
		}
	}
	_ = readJSON(a.path(openedFile), &opened) // without it, the node has opened none
	return !slices.Equal(found, opened) || !slices.Equal(want.Paths, a.service().Shared.Paths), nil
}

// sharingFlags returns the node's flags for the shared paths, and why it has left some out. A node refuses to start
// with a missing path, and a disk can go away at any time, so the supervisor looks before each start.
func (f folder) sharingFlags(s sharing) (flags []string, err error) {
	var opened []string
	for _, shared := range s.Paths {
		if here, problem := f.locate(shared); problem != nil {
			err = errors.Join(err, fmt.Errorf("tasks cannot use %q: %w", here, problem))
		} else {
			opened = append(opened, here)
		}
	}
	if len(opened) > 0 {
		options, _ := config.ReadConfigFile(f.path(configFile)) // the node reports its errors
		flags = []string{"--task-write", strings.Join(append(options["task-write"], opened...), ",")}
	}
	return flags, errors.Join(err, os.WriteFile(f.path(openedFile), toJSON(opened), 0o600))
}
