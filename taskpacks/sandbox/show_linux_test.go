package sandbox

import (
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
	if os.Geteuid() != 0 {
		return
	}
	program, err := os.ReadFile("/proc/self/exe")
	must(t, err)
	exe := publicFolder(t) + "/test"
	must(t, os.WriteFile(exe, program, 0o755))
	cmd := exec.Command(exe, "-test.run=^"+t.Name()+"$")
	cmd.Dir, cmd.Env = "/", []string{"PATH=/usr/bin:/bin"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: testUID, Gid: testGID}}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("as an ordinary user: %v\n%s", err, out)
	}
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
		work, user := workFolder(t, s), s.NewTaskUser()
		home, tree := ownFolder(t, s, user, work+"/home"), ownFolder(t, s, user, work+"/top/project")
		folder(t, tree+"/inside", 0o755)
		data := filepath.Dir(write(t, work+"/data/file"))
		must(t, os.Chmod(data, 0o777))
		must(t, os.Chmod(data+"/file", 0o666))
		const project = "/pytasks-test/ann/project"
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
