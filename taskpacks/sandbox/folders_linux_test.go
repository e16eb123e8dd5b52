package sandbox

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

const oddName = "da ta[1],é:*"

// TestLinkedFolders checks a data directory and an operator's folder that have odd names, are behind
// links, and are inside of folders that only the node can enter.
func TestLinkedFolders(t *testing.T) {
	for _, kind := range kinds(t) {
		t.Run(kind.name, func(t *testing.T) {
			dir := publicFolder(t)
			project := folder(t, folder(t, dir+"/closed", 0o700)+"/project", 0o755)
			folder(t, project+"/"+oddName, 0o700)
			must(t, os.Symlink("../closed/project", folder(t, dir+"/links", 0o700)+"/project"))
			must(t, os.Symlink(dir+"/links/project/"+oddName, dir+"/data"))
			data, linked := dir+"/data", dir+"/links/project"
			secret, notes := write(t, data+"/secret"), write(t, linked+"/notes")
			cfg := kind.cfg
			cfg.Private, cfg.Read, cfg.Dir = []string{data}, []string{linked}, data
			s := mustOpen(t, cfg)
			work, pack := folder(t, data+"/work", 0o700), filepath.Dir(write(t, data+"/packs/one/main.py"))
			other := write(t, data+"/packs/other/main.py")
			must(t, s.Admit(work))
			must(t, s.Share(pack))
			user, home := s.NewTaskUser(), folder(t, work+"/home", 0o700)
			if user != 0 {
				uid, gid := s.Owner(user)
				must(t, os.Chown(home, uid, gid))
			}
			landlock := s.usesLandlock(!s.tasksShareUser())
			want := map[string]bool{"read:" + pack + "/main.py": true, "write:" + home + "/f": true, "read:" + notes: true}
			if landlock {
				want["read:"+secret], want["read:"+project+"/"+oddName+"/secret"], want["read:"+other] = false, false, false
			}
			check(t, s, Access{Read: []string{pack}, Write: []string{home}, Home: home, User: user}, want)
			if _, err := os.Stat(secret); err != nil {
				t.Errorf("the node cannot see its own file: %v", err)
			}
			cfg.Write = []string{linked}
			if _, err := Open(cfg); err == nil || !strings.Contains(err.Error(), "which is private") {
				t.Errorf("writing to a link to the folder around the data directory: got %v, want a refusal", err)
			}
		})
	}
}

// TestClosedFolderIsReplaced checks that the node leaves the real files alone when a folder that it has
// covered is renamed, and a new one takes its place.
func TestClosedFolderIsReplaced(t *testing.T) {
	needUsers(t)
	closed := publicFolder(t) + "/closed"
	file, link := closed+"/file", closed+"/link"
	create := func(target string) {
		folder(t, closed, 0o750)
		must(t, os.WriteFile(file, []byte("precious"), 0o644))
		must(t, os.Symlink(target, link))
	}
	create("/etc/passwd")
	s := mustOpen(t, Config{Read: []string{file, link}})
	must(t, os.Rename(closed, closed+".old"))
	create("./file")
	check(t, s, Access{User: s.NewUser()}, map[string]bool{"read:" + file: true, "read:" + link: true})
	text, _ := os.ReadFile(file)
	if target, _ := os.Readlink(link); string(text) != "precious" || target != "./file" {
		t.Errorf("got the content %q and a link to %q, want both unchanged", text, target)
	}
}

// TestDetour checks that replacing an allowed folder with a link does not open the data directory.
func TestDetour(t *testing.T) {
	dir := t.TempDir()
	secret, allowed := write(t, dir+"/data/state/secret"), folder(t, dir+"/allowed", 0o755)
	exception := write(t, dir+"/data/shared/file")
	s := mustOpen(t, Config{Private: []string{dir + "/data"}, Read: []string{allowed, filepath.Dir(exception)}, SameUser: true})
	must(t, os.Remove(allowed))
	must(t, os.Symlink(filepath.Dir(secret), allowed))
	check(t, s, Access{}, map[string]bool{"read:" + secret: s.landlock.version == 0, "read:" + exception: true})
}

func TestSecretInSharedFolder(t *testing.T) {
	for _, kind := range kinds(t) {
		dir := folder(t, t.TempDir(), 0o777)
		must(t, os.Chmod(write(t, dir+"/secret"), 0o600))
		kind.cfg.Private, kind.cfg.Write = []string{dir + "/secret"}, []string{dir}
		s, err := Open(kind.cfg)
		if kind.cfg.SameUser || kind.cfg.User != "" {
			if err == nil || !strings.Contains(err.Error(), "which is private") {
				t.Errorf("%s: got %v, want a refusal", kind.name, err)
			}
		} else if err != nil || !strings.Contains(strings.Join(s.Gaps(), ""), "delete or replace "+dir+"/secret") {
			t.Errorf("%s: got %v and the gaps %q, want one about the secret", kind.name, err, s.Gaps())
		}
	}
}

func TestSystemPaths(t *testing.T) {
	for _, path := range strings.Fields(`/ /proc /proc/sys /sys/fs/cgroup /dev /dev/shm /etc /etc/ssl /usr /usr/local
		/usr/local/bin /usr/lib/python3 /boot /run /run/lock /run/user/1000 /var /var/lib /var/log /var/lib/dpkg /home
		/home/ann /root /srv /mnt /opt`) {
		if !systemPath.MatchString(path) {
			t.Errorf("the node may change the group of %s", path)
		}
	}
	for _, path := range strings.Fields(`/data /etcetera /srv/results /mnt/nfs /home/ann/out /var/lib/results /opt/out
		/dev/shm/out /usr/src/app/out /tmp/out`) {
		if systemPath.MatchString(path) {
			t.Errorf("the node does not share %s", path)
		}
	}
}

// TestSystemFolderKeepsOwner uses a folder of its own in place of /srv, in a mount namespace, so that
// a failure does no harm.
func TestSystemFolderKeepsOwner(t *testing.T) {
	s := mustOpen(t, Config{})
	if !s.users.enabled() {
		t.Skip("needs users for processes: ", s.Gaps())
	}
	dir, link := folder(t, t.TempDir(), 0o755), t.TempDir()+"/link"
	must(t, os.Symlink("/srv", link))
	var refusal error
	must(t, runOnNewThread(func() error {
		if err := s.users.files.enter(mount{dir, "/srv"}, mount{dir, "/sys"}); err != nil {
			return err
		}
		refusal = s.give(link, true)
		return s.give("/sys", true)
	}))
	if refusal == nil || !strings.Contains(refusal.Error(), "--task-user") || strings.Contains(refusal.Error(), "chmod") {
		t.Errorf("got %v, want a refusal that advises --task-user, and no chmod", refusal)
	}
	info, err := os.Stat(dir)
	must(t, err)
	if gid := info.Sys().(*syscall.Stat_t).Gid; gid != 0 || info.Mode() != os.ModeDir|0o755 {
		t.Errorf("the folder has the group %d and the mode %v, want it unchanged", gid, info.Mode())
	}
}

func TestPathsInEnv(t *testing.T) {
	for _, kind := range kinds(t) {
		dir := t.TempDir()
		one, two, ca := write(t, dir+"/one/lib.so"), write(t, dir+"/two/lib.so"), write(t, dir+"/a:b/ca.pem")
		other := write(t, dir+"/other")
		cfg := kind.cfg
		cfg.Env = []string{
			"LD_LIBRARY_PATH=" + dir + "/one::relative:" + dir + "/absent:" + dir + "/two", "SSL_CERT_FILE=" + ca, "OTHER=" + other,
		}
		s := mustOpen(t, cfg)
		want := map[string]bool{"read:" + one: true, "read:" + two: true, "read:" + ca: true}
		if s.Holds() {
			want["read:"+other], want["append:"+one] = false, false
		}
		check(t, s, Access{User: s.NewTaskUser()}, want)
		must(t, os.Rename(write(t, ca+".new"), ca)) // a renewed certificate
		check(t, s, Access{User: s.NewTaskUser()}, want)
	}
}

// TestLinkedSettings has resolv.conf where WSL keeps it.
func TestLinkedSettings(t *testing.T) {
	for _, kind := range kinds(t) {
		dir := publicFolder(t)
		target, beside := write(t, dir+"/mnt/wsl/resolv.conf"), write(t, dir+"/mnt/wsl/other")
		link := folder(t, dir+"/etc", 0o755) + "/resolv.conf"
		must(t, os.Symlink("../mnt/wsl/resolv.conf", link))
		s, err := open(kind.cfg, dir+"/etc", "/dev")
		must(t, err)
		want := map[string]bool{"read:" + link: true, "read:" + beside: !slices.Contains(s.Layers(), "landlock")}
		check(t, s, Access{User: s.NewTaskUser()}, want)
		before := s.Version()
		must(t, os.Rename(write(t, target+".new"), target))
		if s.Version() == before {
			t.Errorf("%s: the version stays when the file is replaced", kind.name)
		}
		check(t, s, Access{User: s.NewTaskUser()}, want)
	}
}

// TestGPUThreadNames checks the write to /proc without which CUDA does not start.
func TestGPUThreadNames(t *testing.T) {
	for _, kind := range kinds(t) {
		dev := filepath.Dir(write(t, t.TempDir()+"/nvidia-uvm"))
		kind.cfg.GPUs = true
		s, err := open(kind.cfg, "/etc", dev)
		must(t, err)
		landlock := slices.Contains(s.Layers(), "landlock")
		const setting = "/proc/sys/kernel/core_pattern"
		refused := landlock && kind.cfg.SameUser && unix.Access(setting, unix.W_OK) == nil // tasks are root
		want := map[string]bool{"name thread": !refused}
		if landlock {
			want["open to write:"+setting] = false
		}
		check(t, s, Access{User: s.NewTaskUser(), GPUs: true}, want)
		check(t, s, Access{User: s.NewTaskUser()}, map[string]bool{"name thread": !landlock})
		if got := strings.Contains(strings.Join(s.Gaps(), ""), "cannot use CUDA"); got != refused {
			t.Errorf("%s: got the gaps %q, want one about CUDA: %v", kind.name, s.Gaps(), refused)
		}
	}
}

func TestUVM(t *testing.T) {
	bin, dev := t.TempDir(), t.TempDir()
	t.Setenv("PATH", bin)
	missing := func(cfg Config) bool {
		s, err := open(cfg, "/etc", dev)
		must(t, err)
		return strings.Contains(strings.Join(s.Gaps(), ""), "nvidia-modprobe -u -c=0")
	}
	if missing(Config{}) || !missing(Config{GPUs: true}) {
		t.Error("want a gap for the missing module, but only on a node with GPUs")
	}
	script := "#!/bin/sh\n[ \"$*\" = '-u -c=0' ] && : > " + quote(dev+"/nvidia-uvm") + "\n"
	must(t, os.WriteFile(bin+"/nvidia-modprobe", []byte(script), 0o755))
	if missing(Config{GPUs: true}) {
		t.Error("the node has not loaded the module")
	}
}

func TestHint(t *testing.T) {
	root := &Sandbox{cfg: Config{Write: []string{"/shared"}}, users: users{count: 1}}
	withAccount := &Sandbox{cfg: root.cfg, users: users{count: 1}, account: &account{name: "lab"}}
	old := &Sandbox{cfg: root.cfg, landlock: landlock{version: 1}, seccomp: true}
	data := t.TempDir()
	user := &Sandbox{cfg: Config{Private: []string{"/home/ann/node"}}, landlock: landlock{version: 6}}
	for _, tt := range []struct {
		s          *Sandbox
		text, want string
	}{
		{root, "[Errno 13] Permission denied: '/shared/log'", "--task-user"},
		{root, "[Errno 1] Operation not permitted: '/shared/log'", "--task-user"},
		{root, "[Errno 13] Permission denied: 'log'", "--task-user"},
		{root, "attempt to write a readonly database", "--task-user"},
		{root, "/packs/a/run.sh: 3: cannot create /shared/log: Permission denied\ngave up", "--task-user"},
		{root, "a.b exited with status 1: /packs/a/run.sh: line 3: log: Permission denied", "--task-user"},
		{root, "[Errno 13] Permission denied: '/etc/shadow'", ""},
		{root, "cat: /etc/shadow: Permission denied", ""},
		{root, "git@example.com: Permission denied (publickey).", ""},
		{root, "permission denied for table users", ""},
		{root, "[Errno 2] No such file or directory: '/shared/log'", ""},
		{&Sandbox{users: users{count: 1}}, "attempt to write a readonly database", ""},
		{withAccount, "[Errno 13] Permission denied: '/shared/log'", "--task-user, lab"},
		{withAccount, "[Errno 13] Permission denied: '/etc/shadow'", ""},
		{old, "[Errno 13] Permission denied: '/shared/log'", ""},
		{old, "[Errno 18] Invalid cross-device link: 'a' -> 'out/a'", "Linux 5.19"},
		{old, "os.truncate('a', 0)\nOSError: [Errno 38] Function not implemented: 'a'", "Linux 6.2"},
		{root, "[Errno 18] Invalid cross-device link: 'a' -> '/shared/a'", ""},
		{user, "sed: can't read /data/s1/x.txt: Permission denied", "`pytasks up --shared /data/s1`"},
		{user, "/bin/sh: 1: cannot create /data/a b/x: Permission denied", "--shared '/data/a b'`"},
		{user, "ls: cannot open directory '" + data + "': Permission denied", "--shared " + data + "`"},
		{user, "cat: '" + data + "/*.txt': No such file or directory", "--shared " + data + "`"},
		{user, `cat: "/data/ann's/x": Permission denied`, `--shared '/data/ann'\''s'`},
		{user, "cat: /home/ann/x.txt: Permission denied", "--shared /home/ann/x.txt`"},
		{user, "ls: cannot open directory '/home/ann': Permission denied", "--shared /home/ann/SUBFOLDER`"},
		{user, "bash: line 1: /tmp/not-a-folder.txt: Permission denied", "$TMPDIR"},
		{user, "cat: " + data + "/x.txt: No such file or directory", ""},
		{user, "cat: '/nowhere/*.txt': No such file or directory", ""},
		{user, "cat: /home/ann/node/secret: Permission denied", ""},
		{user, "cat: /etc/shadow: Permission denied", ""},
		{user, "GET https://example.com/a/b: permission denied", ""},
		{&Sandbox{}, "cat: /data/x.txt: Permission denied", ""},
		{root, "cat: /data/x.txt: Permission denied", "--task-user OWNER"},
		{nil, "attempt to write a readonly database", ""},
	} {
		if got := tt.s.Hint(tt.text); !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%q: got %q, want %q", tt.text, got, tt.want)
		}
	}
}
