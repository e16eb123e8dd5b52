//go:build linux

package sshd

import (
	"bufio"
	"os"
	"os/exec"
	"strconv"
	"syscall"
)

// HidePython takes the system's Pythons from later commands and servers.
func (a *Account) HidePython() {
	a.mounts += `
		for file in /usr/bin/python3* /usr/local/bin/python3*; do [ ! -f $file ] || mount -n --bind /dev/null $file; done
		for dir in /usr/lib/python3* /usr/local/lib/python3*; do [ ! -d $dir ] || mount -n -t tmpfs tmpfs $dir; done`
}

const (
	qemuFormat   = "/usr/lib/binfmt.d/qemu-aarch64.conf"
	armLibraries = "/usr/aarch64-linux-gnu/lib"
)

// EmulateARM64 makes the host say that it is an ARM64 machine, and run such programs under qemu with Debian's C library.
// The shell and its tools stay those of x86. Call it before Serve.
func (a *Account) EmulateARM64() {
	t := a.site.t
	t.Helper()
	for _, file := range []string{qemuFormat, armLibraries + "/libstdc++.so.6"} {
		if _, err := os.Stat(file); err != nil {
			t.Skipf("needs %s; run .ci/install arm64", file)
		}
	}
	// Since Linux 6.7, a user namespace has its own table of formats. This one has the same users as the real machine.
	keeper := exec.Command("sh", "-ec", `mount -n -t binfmt_misc none /mnt; cat "$0" > /mnt/register; echo; read _`, qemuFormat)
	users := []syscall.SysProcIDMap{{Size: 1 << 16}}
	keeper.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNS,
		UidMappings: users, GidMappings: users, GidMappingsEnableSetgroups: true}
	input, err := keeper.StdinPipe()
	a.site.must(err)
	output, err := keeper.StdoutPipe()
	a.site.must(err)
	if err = keeper.Start(); err == nil {
		t.Cleanup(func() { _, _ = input.Close(), keeper.Wait() })
		_, err = bufio.NewReader(output).ReadString('\n')
	}
	if err != nil {
		t.Skipf("cannot create namespaces here that have their own binfmt_misc: %v", err)
	}
	a.enter = []string{"nsenter", "--user", "--target", strconv.Itoa(keeper.Process.Pid), "unshare"}
	a.Host.Shell("echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start") // root of that namespace does not own the network
	a.Host.Shell("cd " + a.root + "; mkdir -m 755 lib; ln -s " + armLibraries + " lib/aarch64-linux-gnu; " +
		"ln -s " + armLibraries + "/ld-linux-aarch64.so.1 lib")
	a.mounts += `
		mount -n -t overlay -o "lowerdir=$1/lib:/usr/lib" overlay /usr/lib`
	a.Write("bin/uname", "#!/bin/sh\n/bin/uname \"$@\" | sed s/x86_64/aarch64/g\n", 0o700)
}
