package folders

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"pytasks/fsm"
	"pytasks/taskpacks/sandbox"
)

// rootNode has the folder of one user. Its file "key" has the mode 0600, and "sub/data" 0644.
type rootNode struct {
	*testNode
	use *Use
}

// newRootNode returns a node that is root. Without isMapped, its disk has no mapped mounts.
func newRootNode(t *testing.T, cfg sandbox.Config, isMapped bool, project string) rootNode {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	if !isMapped {
		must(t, unix.Mount("test", dir, "ramfs", 0, ""))
		t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	}
	cfg.Dir = dir + "/trees"
	must(t, os.Mkdir(cfg.Dir, 0o700))
	must(t, os.Mkdir(dir+"/shelves", 0o700))
	must(t, os.Chown(dir+"/shelves", 0, 12345)) // its files get a group that the mount does not map
	must(t, os.Chmod(dir+"/shelves", 0o700|os.ModeSetgid))
	box, err := sandbox.Open(cfg)
	must(t, err)
	must(t, box.Admit(cfg.Dir))
	if hasGap := strings.Contains(strings.Join(box.Gaps(), ""), "cannot map"); hasGap == isMapped {
		t.Fatalf("got the gaps %q, want mapped mounts: %v", box.Gaps(), isMapped)
	}
	n := &testNode{t: t}
	n.all = []*testNode{n}
	n.open(Config{
		Dir: dir + "/shelves", TreeDir: cfg.Dir, NodeID: "a", Cluster: n, Sandbox: box, PerUser: 1 << 30, Total: 1 << 30,
		Spare: func() int64 { return 1 << 40 }, Reserve: n.reserve, Needed: n.listUnfinished, Logger: slog.New(slog.DiscardHandler),
	})
	t.Cleanup(func() { n.Close() })
	s := newSample("ann", project, map[string]string{"key": "secret", "sub/data": "public"})
	_, err = n.send(s, false)
	must(t, err)
	use, err := n.Fetch(t.Context(), &fsm.Task{Owner: "ann", Folder: s.id[:]})
	must(t, err)
	key := use.version.lookup("key")
	key.mode, use.shelf.objects[key.slot].isSealed = 0o600, false
	must(t, use.shelf.seal(key))
	return rootNode{n, use}
}

// shell runs a script as a new user in a tree, which it then releases. It returns the output.
func (n rootNode) shell(script string) string {
	t := n.t
	folder, err := n.use.NewCopy(t.Context())
	must(t, err)
	defer folder.Release()
	place := folder.Place()
	dir := place.Top + place.Path
	tmp := folderForAll(t, n.cfg.TreeDir)
	plan, err := n.cfg.Sandbox.Prepare(sandbox.Access{
		Read: []string{place.Top}, Write: []string{dir, tmp}, Show: dir, ShowAt: place.Path, User: sandbox.User(place.User),
	})
	must(t, err)
	defer plan.Close()
	if plan.Shows() {
		dir = place.Path
	}
	r, w, err := os.Pipe()
	must(t, err)
	defer r.Close()
	ended := make(chan error, 1)
	sandbox.OnNewThread(func() {
		folder.Watch()
		pid, err := plan.ForkExec([]string{"/bin/bash", "-c", script}, &syscall.ProcAttr{
			Dir: dir, Env: []string{"PATH=/usr/bin:/bin", "TMPDIR=" + tmp},
			Files: []uintptr{0, w.Fd(), w.Fd()}, Sys: &syscall.SysProcAttr{},
		})
		if w.Close(); err == nil {
			err = unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOTHREAD, nil)
		}
		ended <- err
	})
	out, _ := io.ReadAll(r)
	must(t, <-ended)
	return strings.Join(strings.Fields(string(out)), " ")
}

func folderForAll(t *testing.T, in string) string {
	dir, err := os.MkdirTemp(in, "tmp-")
	must(t, err)
	must(t, os.Chmod(dir, 0o777))
	return dir
}

func TestTreeOnRootNode(t *testing.T) {
	const look = `test -w key && test -O sub && stat -c '%a %h' key sub/data && cat key sub/data`
	for _, tt := range []struct {
		name     string
		cfg      sandbox.Config
		isMapped bool
		project  string
	}{
		{"mapped", sandbox.Config{}, true, "/pytasks-test/project"},
		{"not shown", sandbox.Config{}, true, "/etc/passwd/project"},
		{"account", sandbox.Config{User: "23456:23457"}, true, "/pytasks-test/project"},
		{"node's user", sandbox.Config{SameUser: true}, true, "/pytasks-test/project"},
		{"not mapped", sandbox.Config{}, false, "/pytasks-test/project"},
		{"account, not mapped", sandbox.Config{User: "23456:23457"}, false, "/pytasks-test/project"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n := newRootNode(t, tt.cfg, tt.isMapped, tt.project)
			want := fmt.Sprintf("600 %d 644 2 secretpublic", map[bool]int{true: 2, false: 1}[tt.isMapped])
			for _, change := range []string{
				"true", "echo more >>key; : >sub/data; mkdir -m 700 sub/new", "chmod 777 key sub/data; touch key",
				"mv key sub/moved; echo new >sub/moved; rm sub/data", "ln key other; echo new >other",
			} {
				if got := n.shell("set -e; " + change); got != "" {
					t.Errorf("%s: %s", change, got)
				}
				if got := n.shell(look); got != want {
					t.Errorf("after %s, the next user has %q, want %q", change, got, want)
				}
			}
			for _, change := range []string{
				"exec 3<key; rm key; echo new >/dev/fd/3", "exec 3<key; echo new >key; chmod 777 /dev/fd/3",
				"mkdir d; mv key d; mv d sub/data $TMPDIR; echo new | tee $TMPDIR/d/key $TMPDIR/data", setACL,
				"exec <key; echo new >/dev/stdin", exchange,
			} {
				n.shell(change) // it may fail
				if got := n.shell(look); got != want {
					t.Errorf("after %s, the next user has %q, want %q", change, got, want)
				}
			}
			if got := n.trees.Load(); got != 1 {
				t.Errorf("the users had %d trees, want one", got)
			}
		})
	}
}

// setACL gives a file the mode 0777, as setfacl would.
const setACL = `python3 -Ic 'import os, struct; os.setxattr("key", "system.posix_acl_access",
	struct.pack("<I" + "HHi" * 3, 2, 1, 7, -1, 4, 7, -1, 32, 7, -1))'`

// exchange swaps a file of the tree with one outside, and then writes to that.
const exchange = `cd "$TMPDIR"; touch own; python3 -Ic 'import ctypes, sys
ctypes.CDLL(None).renameat2(-100, b"own", -100, sys.argv[1].encode(), 2)' "$OLDPWD/key"; echo new >own`
