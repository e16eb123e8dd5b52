//go:build linux

package lan

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Network is a switch with hosts in 192.0.2.0/24. Call its methods, and those of its hosts, from the test's
// goroutine; only Command and Dial are safe elsewhere.
type Network struct {
	// Switch has the bridge br0, on which tcpdump sees the packets of all hosts.
	Switch *Host

	t    *testing.T
	used int // how many addresses have been given out
}

// Host is a machine.
type Host struct {
	Name string
	IP   string // of its device eth0

	network *Network
	router  *Host  // nil unless the host is behind NAT
	port    string // the device of the switch that leads to the host
	keeper  *exec.Cmd
}

// New returns a network without hosts, which ends with the test. It skips the test if the machine cannot make one.
func New(t *testing.T) *Network {
	t.Helper()
	if out, err := exec.Command("unshare", "--net", "--uts", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create namespaces here: %v: %s", err, out)
	}
	for _, program := range []string{"ip", "nft", "nsenter"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s; run .ci/install", program)
		}
	}
	n := &Network{t: t}
	n.Switch = n.newHost("switch")
	n.Switch.Shell("ip link add br0 type bridge; ip link set br0 up")
	return n
}

// killAll kills the other processes in the shell's network, until none is left. It spares the test, whose id is
// $1, because a thread of the test may be dialing there.
const killAll = `
	again=1
	while [ "$again" ]; do
		again=
		for p in /proc/[0-9]*; do
			if [ $p/ns/net -ef /proc/$$/ns/net ] && [ $p != /proc/$$ ] && [ $p != /proc/$1 ] && [ $p != /proc/$2 ]; then
				kill -9 ${p#/proc/} 2>/dev/null && again=1
			fi
		done
	done
	true # also if the last one has ended by itself`

func (n *Network) newHost(name string) *Host {
	n.t.Helper()
	h := &Host{Name: name, network: n}
	h.keeper = exec.Command("sh", "-c", "echo; read _"+killAll, "keeper", fmt.Sprint(os.Getpid()), "none")
	// With its own process group, the keeper survives the Ctrl-C that ends the test.
	h.keeper.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNET | unix.CLONE_NEWUTS, Setpgid: true}
	input, err := h.keeper.StdinPipe()
	h.must(err)
	output, err := h.keeper.StdoutPipe()
	h.must(err)
	h.must(h.keeper.Start())
	n.t.Cleanup(func() {
		input.Close()
		_ = h.keeper.Wait() // its status says nothing
	})
	_, err = bufio.NewReader(output).ReadString('\n')
	h.must(err)
	h.Run("sh", "-ec", `ip link set lo up; echo "$0" > /proc/sys/kernel/hostname`, name)
	return h
}

func (n *Network) nextNumber() int {
	n.used++
	return n.used
}

// Add adds a host that all others can reach. The first one is 192.0.2.1.
func (n *Network) Add(name string) *Host {
	n.t.Helper()
	h, number := n.newHost(name), n.nextNumber()
	h.port = fmt.Sprintf("port%d", number)
	n.Switch.Shell(fmt.Sprintf("ip link add %[1]s type veth peer name eth0 netns %[2]d; ip link set %[1]s master br0 up",
		h.port, h.keeper.Process.Pid))
	h.setAddress(fmt.Sprintf("192.0.2.%d", number))
	return h
}

// AddBehindNAT adds a host with a private address, behind a router of its own that masquerades. Both the host and
// the router drop all that is not an answer.
func (n *Network) AddBehindNAT(name string) *Host {
	n.t.Helper()
	h := n.newHost(name)
	h.router = n.Add(name + "-router")
	h.port = h.router.port
	h.router.Shell(fmt.Sprintf(`
		ip link add inside type veth peer name eth0 netns %d
		ip addr add 10.0.0.254/24 dev inside
		ip link set inside up
		echo 1 > /proc/sys/net/ipv4/ip_forward
		nft 'add table ip nat
			add chain ip nat out { type nat hook postrouting priority srcnat; }
			add rule ip nat out oifname eth0 masquerade
			add chain ip nat through { type filter hook forward priority filter; policy drop; }
			add rule ip nat through iifname inside accept
			add rule ip nat through ct state established,related accept'`, h.keeper.Process.Pid))
	h.setAddress(fmt.Sprintf("10.0.0.%d", n.used))
	h.router.CloseInbound()
	h.CloseInbound()
	return h
}

func (h *Host) setAddress(ip string) {
	h.network.t.Helper()
	h.IP = ip
	h.Shell("ip -4 addr flush dev eth0; ip addr add " + ip + "/24 dev eth0; ip link set eth0 up")
	if h.router != nil {
		h.Shell("ip route add default via 10.0.0.254")
	}
}

// ChangeAddress gives the host an address that nobody has had. Behind NAT, the router gets a new one too. Open
// connections go silent.
func (h *Host) ChangeAddress() {
	h.network.t.Helper()
	if h.router == nil {
		h.setAddress(fmt.Sprintf("192.0.2.%d", h.network.nextNumber()))
		return
	}
	h.router.ChangeAddress()
	h.setAddress(fmt.Sprintf("10.0.0.%d", h.network.used))
}

// CloseInbound drops all packets from other hosts, except answers.
func (h *Host) CloseInbound() {
	h.network.t.Helper()
	h.Run("nft", `add table inet closed
		add chain inet closed in { type filter hook input priority filter; policy drop; }
		add rule inet closed in iifname lo accept
		add rule inet closed in ct state established,related accept`)
}

// OpenInbound reverts CloseInbound.
func (h *Host) OpenInbound() {
	h.network.t.Helper()
	h.Run("nft", "delete table inet closed")
}

// Unplug pulls the host's cable out of the switch. Its processes keep running.
func (h *Host) Unplug() {
	h.network.t.Helper()
	h.network.Switch.Run("ip", "link", "set", h.port, "down")
}

// SwitchOff unplugs the host and kills its processes, so the others get no word of it.
func (h *Host) SwitchOff() {
	h.network.t.Helper()
	h.Unplug()
	h.Run("sh", "-c", killAll, "kill", fmt.Sprint(os.Getpid()), fmt.Sprint(h.keeper.Process.Pid))
}

// Plug connects the host again after Unplug or SwitchOff. It starts no process.
func (h *Host) Plug() {
	h.network.t.Helper()
	h.network.Switch.Run("ip", "link", "set", h.port, "up")
}

// Enter changes a command that has not started so that it runs on the host, with the same process id. It must
// start as root: for another user, run setpriv.
func (h *Host) Enter(cmd *exec.Cmd) {
	enter := exec.Command("nsenter", "--target", fmt.Sprint(h.keeper.Process.Pid), "--net", "--uts", "--", cmd.Path)
	cmd.Path, cmd.Args = enter.Path, append(enter.Args, cmd.Args[1:]...)
}

// Command returns a command that runs on the host, and is killed at the end of the test.
func (h *Host) Command(program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(h.network.t.Context(), program, args...)
	cmd.WaitDelay = time.Second // a daemon that it has started may keep its output open
	h.Enter(cmd)
	return cmd
}

// Run runs a program that must succeed, and returns what it printed.
func (h *Host) Run(program string, args ...string) string {
	h.network.t.Helper()
	cmd := exec.Command(program, args...) // without the test's context, so that it also works in a cleanup
	h.Enter(cmd)
	out, err := cmd.CombinedOutput()
	if err != nil {
		h.network.t.Fatalf("on %s: %s %s: %v\n%s", h.Name, program, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// Shell is Run for a script, which stops at the first command that fails.
func (h *Host) Shell(script string) string {
	h.network.t.Helper()
	return h.Run("sh", "-ec", script)
}

// Processes returns the command lines of the host's programs by their ids, with spaces between the words. One that
// ends while the list is made may be missing.
func (h *Host) Processes() map[int]string {
	h.network.t.Helper()
	keeper := h.keeper.Process.Pid
	network, err := os.Stat(fmt.Sprintf("/proc/%d/ns/net", keeper))
	h.must(err)
	entries, err := os.ReadDir("/proc")
	h.must(err)
	found := map[int]string{}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil || pid == keeper || pid == os.Getpid() { // a thread of the test may be dialing there
			continue
		}
		if its, err := os.Stat(fmt.Sprintf("/proc/%d/ns/net", pid)); err != nil || !os.SameFile(its, network) {
			continue
		}
		if words, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); err == nil {
			found[pid] = strings.Join(strings.Fields(strings.ReplaceAll(string(words), "\x00", " ")), " ")
		}
	}
	return found
}

// Start starts a program in the background, and returns the file with its output. A failed test shows the end of it.
func (h *Host) Start(program string, args ...string) (log string) {
	t := h.network.t
	t.Helper()
	out, err := os.Create(filepath.Join(t.TempDir(), "log"))
	h.must(err)
	defer out.Close() // the process has its own
	cmd := h.Command(program, args...)
	cmd.Stdout, cmd.Stderr = out, out
	h.must(cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // the end of the test has killed it
		if text, _ := os.ReadFile(out.Name()); t.Failed() {
			t.Logf("%s on %s:\n%s", filepath.Base(program), h.Name, text[max(0, len(text)-8000):])
		}
	})
	return out.Name()
}

// inNetwork runs f on a thread in the host's network. Sockets that f opens stay in that network.
func (h *Host) inNetwork(f func() error) error {
	there, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", h.keeper.Process.Pid))
	if err != nil {
		return err
	}
	defer there.Close()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	here, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return err
	}
	defer here.Close()
	if err := unix.Setns(int(there.Fd()), unix.CLONE_NEWNET); err != nil {
		return err
	}
	// The thread returns instead of ending, because its end would kill children that asked for that.
	defer func() {
		if err := unix.Setns(int(here.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(err)
		}
	}()
	return f()
}

// Dial connects from the host. addr must have an IP address, not a name.
func (h *Host) Dial(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	err = h.inNetwork(func() error {
		conn, err = (&net.Dialer{Timeout: 10 * time.Second}).DialContext(ctx, network, addr)
		return err
	})
	return conn, err
}

// Listen listens on a free port of the host's loopback.
func (h *Host) Listen() (listener net.Listener) {
	h.network.t.Helper()
	h.must(h.inNetwork(func() (err error) {
		listener, err = net.Listen("tcp", "127.0.0.1:0")
		return err
	}))
	return listener
}

// HTTPClient returns a client whose requests come from the host.
func (h *Host) HTTPClient() *http.Client {
	transport := &http.Transport{DialContext: h.Dial}
	h.network.t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: time.Minute}
}

// Expose listens on a loopback address of the real machine, such as one from package ports, and passes
// connections on to the same address on the host. The hosts still cannot reach the real machine.
func (h *Host) Expose(addr string) {
	t := h.network.t
	t.Helper()
	l, err := net.Listen("tcp", addr)
	h.must(err)
	ctx, cancel := context.WithCancel(context.Background())
	var relays sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		l.Close()
		relays.Wait()
	})
	relays.Go(func() {
		for {
			outer, err := l.Accept()
			if err != nil {
				return
			}
			relays.Go(func() { h.relay(ctx, outer, addr) })
		}
	})
}

func (h *Host) relay(ctx context.Context, outer net.Conn, addr string) {
	defer outer.Close()
	inner, err := h.Dial(ctx, "tcp", addr)
	if err != nil {
		return
	}
	defer inner.Close()
	defer context.AfterFunc(ctx, func() { outer.Close(); inner.Close() })()
	var both sync.WaitGroup
	for _, pair := range [][2]net.Conn{{inner, outer}, {outer, inner}} {
		both.Go(func() {
			_, _ = io.Copy(pair[0], pair[1])
			_ = pair[0].(*net.TCPConn).CloseWrite()
		})
	}
	both.Wait()
}

// Connections returns the far ends of the host's established TCP connections to other hosts, as IP:PORT.
func (h *Host) Connections() []string {
	h.network.t.Helper()
	var peers []string
	for line := range strings.Lines(h.Run("ss", "-Htn", "state", "established", "src", h.IP)) {
		peers = append(peers, strings.Fields(line)[3])
	}
	return peers
}

func (h *Host) must(err error) {
	h.network.t.Helper()
	if err != nil {
		h.network.t.Fatalf("host %s: %v", h.Name, err)
	}
}
