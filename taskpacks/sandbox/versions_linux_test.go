package sandbox

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// The account of the tests. The machine has no name for it.
const (
	testUID, testGID = 23456, 23457
	testAccount      = "23456:23457"
)

// kind is a way to run tasks.
type kind struct {
	name string
	cfg  Config
}

// kinds returns the ways in which this process can run tasks.
func kinds(t *testing.T) []kind {
	all := []kind{{"node's user", Config{SameUser: true}}}
	if mustOpen(t, Config{}).users.enabled() {
		all = append(all, kind{"own users", Config{}}, kind{"strict", Config{Strict: true}},
			kind{"account", Config{User: testAccount}})
	}
	return all
}

func mustOpen(t *testing.T, cfg Config) *Sandbox {
	t.Helper()
	s, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// folder creates a folder with exactly this mode.
func folder(t *testing.T, path string, mode os.FileMode) string {
	t.Helper()
	must(t, os.MkdirAll(path, 0o755))
	must(t, os.Chmod(path, mode))
	return path
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// publicFolder returns a temporary folder that all users can reach, unlike t.TempDir.
func publicFolder(t *testing.T) string {
	dir, err := os.MkdirTemp("", "sandbox-test-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	return folder(t, dir, 0o755)
}

// check runs the keys of want in the sandbox. The values say whether each must work.
func check(t *testing.T, s *Sandbox, a Access, want map[string]bool) {
	t.Helper()
	var what []string
	for one := range want {
		what = append(what, one)
	}
	for i, got := range run(t, s, a, what...) {
		if (got == "ok") != want[what[i]] {
			t.Errorf("%s: %s, want success %v", what[i], got, want[what[i]])
		}
	}
}

// bystander starts a process outside the sandbox, with the user of its tasks if they share one.
func bystander(t *testing.T, s *Sandbox) (pid int) {
	cmd := exec.Command("cat")
	if s.account != nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: s.account.uid, Gid: s.account.gid}}
	}
	input, err := cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	t.Cleanup(func() { input.Close(); cmd.Wait() })
	return cmd.Process.Pid
}

// TestLandlockVersions checks what tasks can do, and which gaps are reported, without Landlock and
// with each version that this kernel has.
func TestLandlockVersions(t *testing.T) {
	for _, kind := range kinds(t) {
		for version := range findLandlock(0).version + 1 {
			t.Run(fmt.Sprintf("%s/%d", kind.name, version), func(t *testing.T) { checkVersion(t, kind, version) })
		}
	}
}

// TestFirstVersionIsLeftOut checks when users of their own run without the Landlock that forbids renaming.
func TestFirstVersionIsLeftOut(t *testing.T) {
	needUsers(t)
	dir := publicFolder(t)
	own, dataset := folder(t, dir+"/own", 0o777|os.ModeSticky), folder(t, dir+"/dataset", 0o770)
	must(t, os.Chown(dataset, testUID, testGID))

	s := mustOpen(t, Config{Write: []string{own}, MaxLandlock: 1})
	check(t, s, Access{User: s.NewTaskUser()}, map[string]bool{"move down:" + own + "/a": true})
	if gaps := s.Gaps(); len(gaps) != 1 || !strings.Contains(gaps[0], "write where all may write") {
		t.Errorf("got the gaps %q, want one about the missing Landlock", gaps)
	}
	for _, cfg := range []Config{{Strict: true}, {Read: []string{dataset}}} {
		cfg.Write, cfg.MaxLandlock = []string{own}, 1
		s = mustOpen(t, cfg)
		check(t, s, Access{User: s.NewTaskUser()}, map[string]bool{
			"move down:" + own + "/" + strconv.Itoa(len(cfg.Read)): false, "write:" + dataset + "/new": false,
		})
		if hint := s.Hint("Invalid cross-device link"); !strings.Contains(hint, "5.19") {
			t.Errorf("got the hint %q, want one about the kernel", hint)
		}
	}
}

func checkVersion(t *testing.T, kind kind, version int) {
	dir := publicFolder(t)
	data, own := folder(t, dir+"/data", 0o700), folder(t, dir+"/own", 0o777|os.ModeSticky)
	secret, public, readOnly := write(t, data+"/log"), write(t, dir+"/public"), write(t, dir+"/read/file")
	cfg := kind.cfg
	cfg.Private, cfg.Read, cfg.Write, cfg.MaxLandlock = []string{data}, []string{dir + "/read"}, []string{own}, version
	if version == 0 {
		cfg.MaxLandlock = NoLandlock
	}
	s := mustOpen(t, cfg)
	isAccount, isNode := cfg.User != "", cfg.SameUser
	if isAccount {
		must(t, os.Chown(readOnly, testUID, testGID))
	}
	var (
		shared       = isAccount || isNode
		landlock     = version > 0 // Read keeps version 1
		renames      = !landlock || version > 1
		signals      = shared && (version < 6 || findLandlock(0).scoped&unix.LANDLOCK_SCOPE_SIGNAL == 0)
		filtered     = shared && (version == 1 || version == 2)
		readsSecrets = isNode && !landlock
	)
	want := map[string]bool{
		"read:/etc/passwd": true, "read:" + readOnly: true, "write:" + own + "/new": true, "own signal": true,
		"ftruncate:" + own + "/sized":             true,
		"truncate:" + write(t, own+"/cut"):        !filtered,
		"move down:" + own + "/moved":             renames,
		"read:" + public:                          !landlock,
		"read:" + secret:                          readsSecrets,
		"append:" + readOnly:                      shared && !landlock,
		"signal:" + strconv.Itoa(os.Getpid()):     false,
		"limit:" + strconv.Itoa(os.Getpid()):      false,
		"signal:" + strconv.Itoa(bystander(t, s)): signals,
	}
	must(t, os.Chmod(own+"/cut", 0o666))
	for _, way := range []string{"", " to read", " without access", " by open", " by openat2"} {
		if landlock || !shared { // otherwise it depends on the filters of the machine
			want["truncate"+way+":"+secret], want["truncate"+way+":"+readOnly] = false, false
		}
	}
	if filtered {
		want["io_uring"] = false
	}
	check(t, s, Access{User: s.NewTaskUser()}, want)

	var wantGaps []string
	for text, applies := range map[string]bool{
		"can read the files of the node, including the cluster's secret": readsSecrets,
		"can use all files and processes of the account":                 isAccount && !landlock,
		"can read files that all users of the machine may read":          !shared && !landlock,
		"cannot rename or link files":                                    !renames,
		"can stop the node and each other":                               isNode && landlock && signals,
		"can stop each other and the other processes of the account":     isAccount && landlock && signals,
	} {
		if applies {
			wantGaps = append(wantGaps, "tasks "+text)
		}
	}
	gaps := slices.DeleteFunc(slices.Clone(s.Gaps()), func(gap string) bool { return strings.HasPrefix(gap, "tasks can use /run/") })
	for _, text := range wantGaps {
		if !slices.ContainsFunc(gaps, func(gap string) bool { return strings.HasPrefix(gap, text) }) {
			t.Errorf("no gap begins with %q", text)
		}
	}
	if len(gaps) != len(wantGaps) {
		t.Errorf("got the gaps %q, want %q", gaps, wantGaps)
	}
	if got, want := s.Holds(), landlock || !shared; got != want {
		t.Errorf("Holds is %v, want %v", got, want)
	}
	if got := slices.Contains(s.Layers(), "landlock"); got != landlock {
		t.Errorf("got the layers %q, want Landlock %v", s.Layers(), landlock)
	}
	check(t, s, Access{User: s.NewUser()}, map[string]bool{"move down:" + own + "/installed": s.CanRename()})
}
