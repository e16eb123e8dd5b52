package folders

import (
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"pytasks/node/test/harness"
)

// Parts of what "cluster status" says.
const (
	fullCopy    = "each worker needs a full copy of its folder"
	anotherPath = "calls get their folder at another path"
	noLandlock  = "the kernel has no Landlock"
	noFineTimes = "its disk stores no finer times: move --data-dir"
)

// wantStatus checks for each text whether "cluster status" has it.
func (c *cluster) wantStatus(t *testing.T, want map[string]bool) {
	t.Helper()
	c.start(t)
	status := strings.Join(strings.Fields(c.nodes[0].CLI("cluster", "status", "--addr", c.nodes[0].URL)), " ")
	for text, has := range want {
		if strings.Contains(status, text) != has {
			t.Errorf("got the status %q, want it with %q: %v", status, text, has)
		}
	}
}

// TestSystems is a sample. make test-systems runs the other tests on each system.
func TestSystems(t *testing.T) {
	harness.SkipIfShort(t)
	for _, s := range harness.Systems() {
		t.Run(s.Name, func(t *testing.T) {
			t.Parallel()
			c := machine{s}.newCluster(t, 1)
			c.wantStatus(t, map[string]bool{
				fullCopy: s.IsBlind, "use Linux 5.5": s.IsBlind, anotherPath: s.Translates, noLandlock: !s.HasLandlock,
				noFineTimes: false,
			})
			c.run(t, nil, "systems.py", "Sample")
		})
	}
}

func TestOpenFiles(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	translated.orChosen(t).newCluster(t, 1).run(t, nil, "systems.py", "OpenFiles")
}

func TestGaps(t *testing.T) {
	harness.SkipIfShort(t)
	busy, noReading := noListener, harness.Refusal{Call: unix.SYS_PROCESS_VM_READV, Errno: unix.EPERM}
	busy.Errno = unix.EBUSY
	weakRoot := newMachine("root without SYS_PTRACE")
	for c := range unix.CAP_LAST_CAP + 1 {
		if c != unix.CAP_SYS_PTRACE {
			weakRoot.Caps = append(weakRoot.Caps, c)
		}
	}
	for want, m := range map[string]machine{
		"may not use seccomp: allow":          blindTranslated,
		"may not use ptrace: allow":           blindUser,
		"may not use process_vm_readv: allow": newMachine("no reading", noReading),
		"another program already watches":     newMachine("WSL", busy),
		"give it the capability SYS_PTRACE":   weakRoot,
	} {
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			m.newCluster(t, 1).wantStatus(t, map[string]bool{fullCopy: true, want: true})
		})
	}
	for _, m := range []machine{root, user} { // they have followed all advice
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			m.newCluster(t, 1).wantStatus(t, map[string]bool{fullCopy: false, anotherPath: false})
		})
	}
	t.Run("no sandbox", func(t *testing.T) {
		t.Parallel()
		c := blindUser.newCluster(t, 1, "--isolation", "off")
		c.wantStatus(t, map[string]bool{fullCopy: true, "because --isolation is off": true})
	})
}

func TestDiskWithoutHardLinks(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	refused := []harness.Refusal{{Call: unix.SYS_LINKAT, Errno: unix.EPERM}}
	if runtime.GOARCH == "amd64" {
		const link = 86
		refused = append(refused, harness.Refusal{Call: link, Errno: unix.EPERM})
	}
	c := newMachine("no links", refused...).newCluster(t, 1)
	c.wantStatus(t, map[string]bool{fullCopy: true, "has no hard links: move --data-dir": true})
	c.run(t, nil, "systems.py", "Sample", "OpenFiles")
}

func TestDiskWithWholeSeconds(t *testing.T) {
	harness.SkipIfShort(t)
	for _, m := range []machine{user, blindUser} {
		t.Run(m.Name, func(t *testing.T) {
			t.Parallel()
			c := m.newCluster(t, 1, "--min-free-disk", "16MiB")
			// Inodes of 128 bytes have no room for nanoseconds.
			const script = `truncate -s 1G "$1.img"; /sbin/mkfs.ext4 -q -I 128 -O ^has_journal "$1.img"
				mkdir "$1"; mount -o loop "$1.img" "$1"; rmdir "$1/lost+found"; chmod 700 "$1"`
			disk := c.nodes[0].DataDir()
			if out, err := exec.Command("sh", "-ec", script, "sh", disk).CombinedOutput(); err != nil {
				t.Skipf("cannot mount a small disk: %v: %s", err, out)
			}
			t.Cleanup(func() { check(t, unix.Unmount(disk, unix.MNT_DETACH)) })
			c.wantStatus(t, map[string]bool{noFineTimes: true})
			c.run(t, nil, "systems.py", "Times")
		})
	}
}

// TestNFS runs itself again in User-mode Linux, whose kernel has a server and a client for NFS.
func TestNFS(t *testing.T) {
	harness.LeaveToTestAll(t)
	if disk := os.Getenv("NFS_DISK"); disk != "" {
		// Not translated: this kernel hides the address of a call from filters, so the trap would stop the node's own vfork.
		for _, m := range []machine{user, blindTranslated} {
			t.Run(m.Name, func(t *testing.T) {
				t.Setenv("TMPDIR", disk) // only for the node's folder
				c := m.newCluster(t, 1)
				t.Setenv("TMPDIR", "/tmp")
				c.run(t, nil, "systems.py", "OpenFiles")
				c.run(t, nil, "Oddities.test_readers_that_workers_keep_open",
					"Oddities.test_a_reader_that_misses_a_write_of_its_call")
			})
		}
		return
	}
	if os.Geteuid() != 0 || runtime.GOARCH != "amd64" {
		t.Skip("needs root on x86-64")
	}
	if _, err := exec.LookPath("linux.uml"); err != nil {
		t.Skip("needs the packages user-mode-linux and nfs-kernel-server")
	}
	self, err := os.Executable()
	check(t, err)
	cmd := exec.CommandContext(t.Context(), "testdata/nfs.sh", t.TempDir(), harness.Program(t), self,
		"-test.run=^TestNFS$", "-test.timeout=20m", "-folders.only="+*only)
	cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true} // at its end, the kernel stops its whole process group
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), "\nthe test has passed") {
		t.Fatalf("%s", out)
	}
}
