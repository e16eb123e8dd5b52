package sandbox

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// inEachKind runs a test for each way to run tasks that can show folders. Root repeats it as an ordinary user.
func inEachKind(t *testing.T, test func(t *testing.T, cfg Config)) {
	for _, kind := range kinds(t) {
		if os.Geteuid() != 0 || !kind.cfg.SameUser {
			t.Run(kind.name, func(t *testing.T) { test(t, kind.cfg) })
		}
	}
	if os.Geteuid() == 0 {
		must(t, repeatAsUser(t).run())
	}
}

// repetition is a command that runs the current test as an ordinary user.
type repetition struct{ *exec.Cmd }

func (r repetition) run() error {
	if out, err := r.CombinedOutput(); err != nil {
		return fmt.Errorf("as an ordinary user: %w\n%s", err, out)
	}
	return nil
}

func repeatAsUser(t *testing.T) repetition {
	program, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	exe := publicFolder(t) + "/test"
	must(t, os.WriteFile(exe, program, 0o755))
	cmd := exec.Command(exe, "-test.run=^"+t.Name()+"$")
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/bin:/bin"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: testUID, Gid: testGID}}
	return repetition{cmd}
}

// workFolder returns a folder that processes can enter. It is not in /tmp, so they get one of their own.
func workFolder(t *testing.T, s *Sandbox) string {
	dir, err := os.MkdirTemp("/var/tmp", "sandbox-test-")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	must(t, s.Admit(dir))
	return dir
}

// ownFolder creates a folder for the processes of a user.
func ownFolder(t *testing.T, s *Sandbox, user User, path string) string {
	if folder(t, path, 0o755); user != 0 {
		uid, gid := s.Owner(user)
		must(t, os.Chown(path, uid, gid))
	}
	return path
}

func shows(t *testing.T, s *Sandbox, a Access) bool {
	plan, err := s.Prepare(a)
	must(t, err)
	defer plan.Close()
	return plan.Shows()
}

func TestReadOnly(t *testing.T) {
	inEachKind(t, func(t *testing.T, cfg Config) {
		s := mustOpen(t, cfg)
		const project = "/pytasks-test/ann/project"
		work, user := workFolder(t, s), s.NewTaskUser()
		home, tree := ownFolder(t, s, user, work+"/home"), folder(t, work+"/top"+project, 0o777)
		folder(t, tree+"/inside", 0o755)
		data := filepath.Dir(write(t, work+"/data/file"))
		must(t, os.Chmod(data, 0o777))
		must(t, os.Chmod(data+"/file", 0o666))
		a := Access{Read: []string{work + "/top"}, Write: []string{home, tree}, Home: home, User: user}
		a.Show, a.ShowAt = tree, project
		want := map[string]bool{"write:" + project + "/new": true, "read:" + data + "/file": true}
		for _, at := range []string{project + "/inside", "/pytasks-test/ann/images", "/pytasks-other", "/tmp/pytasks-test/a"} {
			a.ReadOnly = append(a.ReadOnly, Shown{data, at})
			want["read:"+at+"/file"], want["list:"+at] = true, true
			want["append:"+at+"/file"], want["write:"+at+"/new"] = false, false
		}
		if s.HidesFiles() {
			want["append:"+data+"/file"] = false
		}
		if !shows(t, s, a) && user == 0 && exec.Command("unshare", "-Urm", "true").Run() != nil {
			t.Skip("this user cannot mount")
		}
		check(t, s, a, want)
		if _, err := os.Stat(tree + "/new"); err != nil {
			t.Errorf("the new file is not in the folder: %v", err)
		}
		alone := Access{User: user, ReadOnly: []Shown{{data, project}}}
		if got := run(t, s, alone, "read:"+project+"/file", "write:"+project+"/file"); got[0] != "ok" ||
			!strings.Contains(got[1], "read-only") {
			t.Errorf("without Show: got %q, want only the write to fail", got)
		}
		for _, at := range []string{project + "/absent", "/etc/passwd/a", filepath.Dir(work)} {
			a.ReadOnly = []Shown{{data, "/pytasks-other"}, {data, at}}
			if shows(t, s, a) {
				t.Errorf("a folder at %s is shown", at)
			}
			check(t, s, a, map[string]bool{"read:" + data + "/file": true, "list:" + project: false, "list:/pytasks-other": false})
		}
	})
}

// TestMappedOwners checks who can use private files of root, whether or not their folders can be shown elsewhere.
func TestMappedOwners(t *testing.T) {
	needUsers(t)
	for _, cfg := range []Config{{}, {MaxLandlock: NoLandlock}, {User: testAccount}, {User: testAccount, MaxLandlock: NoLandlock}} {
		s := mustOpen(t, cfg)
		for _, at := range []string{"/pytasks-test/project", "/etc/passwd/project"} {
			work, user := workFolder(t, s), s.NewTaskUser()
			top, data := folder(t, work+"/top", 0o700), folder(t, work+"/data", 0o700)
			own, input := write(t, top+at+"/file"), write(t, data+"/file")
			must(t, errors.Join(os.Chmod(own, 0o600), os.Chmod(input, 0o600)))
			a := Access{Read: []string{top}, Write: []string{top + at}, User: user, Show: top + at, ShowAt: at}
			a.ReadOnly = []Shown{{data, "/pytasks-test/data"}}
			isShown := !strings.HasPrefix(at, "/etc")
			check(t, s, a, map[string]bool{
				"read:" + own: true, "append:" + own: true, "append:" + top + at + "/open": true, "append:" + at + "/file": isShown,
				"read:" + input: true, "read:/pytasks-test/data/file": isShown,
				"append:" + input: false, "append:/pytasks-test/data/file": false, "write:" + top + "/new": false,
			})
			for _, other := range []User{s.NewTaskUser(), user} { // forked workers have one user
				check(t, s, Access{User: other}, map[string]bool{
					"read:" + own: false, "read:" + top + at + "/open": false, "read:" + input: false, "list:" + data: false,
				})
			}
		}
	}
}
