//go:build linux

package vm

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

const (
	bootTimeout = 5 * time.Minute
	stepTimeout = 20 * time.Minute
	// payloadSize is the size of the disk that brings our files into a guest as a tar archive.
	payloadSize = "1G"
)

// guest is a virtual machine. Its network leads nowhere, not even to the host.
type guest struct {
	dir   string // for its disks, its console and the agent's socket
	agent *agent
}

// openGuest starts a guest from the image of a Debian suite. With -keep, it uses the guest that
// an earlier run has left, if there is one.
func openGuest(t *testing.T, name, suite string) *guest {
	g := &guest{dir: filepath.Join(flags.keep, name)}
	if flags.keep == "" {
		g.dir = t.TempDir()
	}
	if _, err := os.Stat(g.file("qemu.pid")); err != nil { // qemu removes it when it ends
		g.start(t, image(t, suite))
	}
	g.connect(t)
	t.Cleanup(func() { g.agent.conn.Close() })
	return g
}

func (g *guest) file(name string) string { return filepath.Join(g.dir, name) }

func (g *guest) start(t *testing.T, image string) {
	must(t, os.MkdirAll(g.dir, 0o700))
	command(t, g.dir, "qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", image+"/disk.img", "disk.qcow2")
	command(t, g.dir, "qemu-img", "create", "-f", "raw", "payload.tar", payloadSize)
	log, err := os.Create(g.file("qemu.log"))
	must(t, err)
	defer log.Close()
	qemu := exec.Command("qemu-system-x86_64", "-nodefaults", "-display", "none", "-pidfile", "qemu.pid",
		"-accel", "tcg", "-smp", "2", "-m", "3G", "-kernel", image+"/vmlinuz", "-initrd", image+"/initrd.img",
		// An emulated CPU needs no defence against side channels, and is faster if code keeps its address.
		"-append", "root=/dev/vda rw console=ttyS0 quiet mitigations=off norandmaps cryptomgr.notests",
		"-drive", "file=disk.qcow2,if=virtio,cache=unsafe", "-drive", "file=payload.tar,if=virtio,format=raw,readonly=on",
		"-netdev", "user,id=net,restrict=on", "-device", "virtio-net-pci,netdev=net,romfile=",
		"-device", "virtio-rng-pci", "-serial", "file:console.log",
		"-chardev", "socket,id=agent,path=agent.sock,server=on,wait=off", "-device", "virtio-serial-pci",
		"-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0")
	qemu.Dir, qemu.Stdout, qemu.Stderr = g.dir, log, log
	qemu.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if flags.keep == "" {
		qemu.SysProcAttr.Pdeathsig = syscall.SIGKILL
	}
	must(t, qemu.Start())
	if flags.keep == "" {
		t.Cleanup(func() {
			qemu.Process.Kill()
			qemu.Wait()
		})
	}
}

// connect waits until the guest has booted.
func (g *guest) connect(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), bootTimeout)
	defer cancel()
	var err error
	for poll := time.Tick(time.Second); ctx.Err() == nil; <-poll {
		if g.agent, err = dialAgent(ctx, g.file("agent.sock")); err == nil {
			return
		}
	}
	qemu, _ := os.ReadFile(g.file("qemu.log"))
	console, _ := os.ReadFile(g.file("console.log"))
	t.Fatalf("the guest did not boot: %v\n%s%s", err, qemu, console)
}

// run runs a script that must succeed, and returns its output.
func (g *guest) run(t *testing.T, script string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	out, err := g.agent.run(ctx, script)
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(out)
}

// load copies a folder of this machine to /payload in the guest.
func (g *guest) load(t *testing.T, dir string) {
	t.Helper()
	disk, err := os.OpenFile(g.file("payload.tar"), os.O_WRONLY, 0)
	must(t, err)
	defer disk.Close()
	tar := exec.CommandContext(t.Context(), "tar", "-c", "--dereference", "--mode=a+rX", "-C", dir, ".")
	tar.Stdout, tar.Stderr = disk, os.Stderr
	must(t, tar.Run())
	g.run(t, "blockdev --flushbufs /dev/vdb && rm -rf /payload && mkdir /payload && tar -x -f /dev/vdb -C /payload")
}

// reboot restarts the guest as its administrator would, and waits until it is back.
func (g *guest) reboot(t *testing.T) {
	t.Helper()
	const bootID = "cat /proc/sys/kernel/random/boot_id"
	before := g.run(t, bootID)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	g.agent.run(ctx, "systemctl reboot") // the agent may be stopped before it can answer
	harness.Eventually(t, bootTimeout, "the guest has rebooted", func() error {
		g.agent.conn.Close()
		g.connect(t)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := g.agent.run(ctx, `[ "$(`+bootID+`)" != `+before+" ]")
		return err
	})
}
