package sandbox

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func needUsers(t *testing.T) {
	t.Helper()
	if s := mustOpen(t, Config{}); !s.users.enabled() {
		t.Skip("needs users for processes: ", s.Gaps())
	}
}

// directory replaces getent and id with programs that know the user ann, as an LDAP server might.
func directory(t *testing.T) {
	bin := t.TempDir()
	must(t, os.WriteFile(bin+"/getent", []byte(`#!/bin/sh
case "$*" in
"passwd ann" | "passwd 23456") echo ann:x:23456:23457::/home/ann:/bin/sh ;;
"group lab") echo lab:x:23458:ann ;;
*) exit 2 ;;
esac
`), 0o755))
	must(t, os.WriteFile(bin+"/id", []byte("#!/bin/sh\n[ \"$*\" = '-G ann' ] && echo 23457 23458\n"), 0o755))
	t.Setenv("PATH", bin)
}

func TestFindAccount(t *testing.T) {
	directory(t)
	for text, want := range map[string]string{
		"ann":          "23456 23457 [23457 23458]",
		"23456":        "23456 23457 [23457 23458]",
		"ann:lab":      "23456 23458 [23457 23458]",
		"ann:7":        "23456 7 [23457 23458]",
		"34567:34568":  "34567 34568 []",
		"34567":        "use 34567:GID",
		"bob":          "no such user",
		"4294967295:5": "no such user",
		"ann:nothing":  `no group "nothing"`,
		"root":         "must not run as root",
		"0:5":          "must not run as root",
		"ann:0":        "must not be in the group root",
		"1879048192:5": "the node uses the ids",
		"ann:":         "use NAME, UID or UID:GID",
		"-1":           "use NAME, UID or UID:GID",
	} {
		a, err := findAccount(text)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(a.uid, a.gid, a.groups)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
	if _, err := Open(Config{User: "ann", SameUser: true}); err == nil || !strings.Contains(err.Error(), "runs as root") {
		t.Errorf("on a node that cannot change its user: got %v, want a refusal", err)
	}
}

func TestAccount(t *testing.T) {
	needUsers(t)
	directory(t)
	dir := publicFolder(t)
	lab, foreign := folder(t, dir+"/lab", 0o770), folder(t, dir+"/foreign", 0o755)
	must(t, os.Chown(lab, 0, 23458))
	secret := write(t, dir+"/read/secret")
	must(t, os.Chmod(secret, 0o600))
	must(t, os.Chown(secret, testUID, testGID))
	s := mustOpen(t, Config{User: "ann", Write: []string{lab}, Read: []string{dir + "/read"}, Private: []string{secret}})
	for range 2 {
		check(t, s, Access{User: s.NewTaskUser()},
			map[string]bool{"append:" + lab + "/log": true, "read:" + secret: s.landlock.version == 0})
	}
	if got := run(t, s, Access{User: s.NewTaskUser()}, "ids")[0]; !strings.HasPrefix(got, "23456 23457 [") ||
		!strings.Contains(got, "23458") || !strings.HasSuffix(got, " 022") {
		t.Errorf("got the user, group, groups and umask %s, want those of ann", got)
	}
	var info unix.Stat_t
	if must(t, unix.Stat(lab, &info)); info.Gid != 23458 || info.Mode&0o7777 != 0o770 {
		t.Errorf("the folder has the group %d and the mode %o, want it unchanged", info.Gid, info.Mode)
	}
	must(t, os.Chown(dir+"/read", testUID, testGID))
	for want, cfg := range map[string]Config{
		"because they run as ann": {User: "ann", Write: []string{foreign}},
		"the account owns":        {User: "ann", Private: []string{dir + "/read"}},
	} {
		if _, err := Open(cfg); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// TestProcesses checks that a User has exactly its own processes, also if it shares an account.
func TestProcesses(t *testing.T) {
	needUsers(t)
	for _, account := range []string{"", testAccount} {
		s := mustOpen(t, Config{User: account})
		bystander(t, s)
		input, w, err := os.Pipe()
		must(t, err)
		pids := map[User]int{}
		for range 2 {
			user := s.NewTaskUser()
			plan, err := s.Prepare(Access{User: user})
			must(t, err)
			must(t, runOnNewThread(func() (err error) {
				pids[user], err = plan.ForkExec([]string{"/bin/cat"},
					&syscall.ProcAttr{Files: []uintptr{input.Fd(), 1, 2}, Sys: &syscall.SysProcAttr{Setsid: true}})
				return err
			}))
			plan.Close()
		}
		for user, pid := range pids {
			if got := user.Processes(); !slices.Equal(got, []int{pid}) {
				t.Errorf("account %q: got the processes %v, want %d", account, got, pid)
			}
			if uid, gid := s.Owner(user); UserOf(uint32(uid), uint32(gid)) != user {
				t.Errorf("account %q: the owner %d:%d does not lead back to %d", account, uid, gid, user)
			}
		}
		input.Close()
		w.Close()
		for user, pid := range pids {
			for unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
			}
			if got := user.Processes(); got != nil {
				t.Errorf("account %q: got the processes %v after their end", account, got)
			}
			syscall.Wait4(pid, nil, 0, nil)
		}
	}
	if got := UserOf(testUID, testGID); got != 0 {
		t.Errorf("a file of the account belongs to the User %d", got)
	}
}

// TestSquashedRoot uses a folder in a home that root cannot enter, as on NFS with root_squash. For
// that, it runs again without the privileges to ignore the modes of files.
func TestSquashedRoot(t *testing.T) {
	const homeKey = "SANDBOX_TEST_HOME"
	if home := os.Getenv(homeKey); home != "" {
		if _, err := os.Stat(home + "/shared"); !os.IsPermission(err) {
			t.Fatalf("root can enter the home (%v), so this test proves nothing", err)
		}
		delete(neededCaps, unix.CAP_DAC_OVERRIDE)
		s := mustOpen(t, Config{User: testAccount, Write: []string{home + "/shared"}})
		for range 2 {
			check(t, s, Access{User: s.NewTaskUser()}, map[string]bool{
				"append:" + home + "/shared/log": true, "append:" + home + "/other": s.landlock.version == 0,
			})
		}
		check(t, s, Access{User: s.NewUser()}, map[string]bool{"read:/etc/passwd": true, "read:" + home + "/shared/log": false})
		return
	}
	needUsers(t)
	home := folder(t, publicFolder(t)+"/home", 0o700)
	must(t, os.Chown(folder(t, home+"/shared", 0o700), testUID, testGID))
	must(t, os.Chown(home, testUID, testGID))
	cmd := exec.Command("/proc/self/exe", "-test.run=^TestSquashedRoot$")
	cmd.Env = append(os.Environ(), homeKey+"="+home)
	must(t, runOnNewThread(func() error {
		for _, privilege := range []uintptr{unix.CAP_DAC_OVERRIDE, unix.CAP_DAC_READ_SEARCH} {
			if err := unix.Prctl(unix.PR_CAPBSET_DROP, privilege, 0, 0, 0); err != nil {
				return err
			}
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return nil
	}))
}
