//go:build linux

package up

import (
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/internal/winssh"
	"pytasks/node/test/rig"
)

// visitor is a laptop of package rig, in place of the site's own. Only it reaches the indexes, through a proxy.
type visitor struct {
	*site
	*rig.Laptop
	downloads atomic.Int64 // connections through the proxy
}

// newVisitor returns hosts without Python, and a laptop 50 ms away on which pip has installed the wheel for its system.
// A host whose name is "arm" is an ARM64 machine.
func newVisitor(t *testing.T, system rig.System, hosts []string, packages ...string) *visitor {
	v := &visitor{Laptop: rig.Bare(t, system, packages...), site: newSite(t)}
	nodes := []string{"linux/amd64"}
	for _, name := range hosts {
		host := v.add(name)
		if host.HidePython(); name == "arm" {
			host.EmulateARM64()
			nodes = append(nodes, "linux/arm64")
		}
		host.Serve()
		v.lacks(host.Run("sh", "-c", "command -v python3 python; true"), "python")
	}
	v.Prepare = v.laptop.Host.Enter
	v.laptop.Host.Delay(50 * time.Millisecond)
	v.startProxy()

	platform := map[rig.System]string{rig.Windows: "windows/amd64", rig.Mac: "darwin/arm64", rig.Linux: "linux/amd64"}[system]
	dir := t.TempDir()
	build := exec.Command("python3", append([]string{"-B", "testdata/wheel.py", dir, platform}, nodes...)...)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("build the wheel: %v\n%s", err, out)
	}
	wheels, _ := filepath.Glob(dir + "/*.whl")
	v.do("pip", "install", "--no-compile", v.Path(wheels[0]))
	if err := os.CopyFS(v.Dir, os.DirFS("testdata/study")); err != nil {
		t.Fatal(err)
	}
	// uv would get Python from GitHub. The client can install uv itself, but that for a Mac does not run here.
	if v.Add("micromamba"); system == rig.Mac || testing.Short() {
		v.Add("uv")
	}

	if system == rig.Windows {
		winssh.Start(t, v.laptop)
		v.Env = append(v.Env, "WINEPATH="+rig.WindowsPath+";"+v.Path(filepath.Join(v.laptop.Home, winssh.Folder)))
		return v
	}
	// ssh finds its files by the user's id, not by HOME.
	keys := v.laptop.Home + "/.ssh/"
	config := strings.Replace(v.read(keys+"config"), "Include more",
		"IdentityFile "+keys+"id_ed25519\nUserKnownHostsFile "+keys+"known_hosts", 1)
	v.Write("../ssh_config", config)
	v.AddProgram("ssh", []byte("#!/bin/sh\nexec /usr/bin/ssh -F ~/ssh_config \"$@\"\n"))
	return v
}

// startProxy lets the laptop's HTTPS out of the site's network.
func (v *visitor) startProxy() {
	listener := v.laptop.Host.Listen()
	v.t.Cleanup(func() { listener.Close() })
	v.Env = append(v.Env, "HTTPS_PROXY=http://"+listener.Addr().String())
	go http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, port, _ := net.SplitHostPort(r.Host)
		if r.Method != http.MethodConnect || port != "443" || !isIndex(name) {
			http.Error(w, "only the indexes", http.StatusForbidden)
			return
		}
		far, err := net.Dial("tcp", r.Host)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		defer far.Close()
		near, buffered, _ := http.NewResponseController(w).Hijack()
		defer near.Close()
		v.downloads.Add(1)
		_, _ = io.WriteString(near, "HTTP/1.1 200 OK\r\n\r\n")
		go func() { _, _ = io.Copy(far, buffered); far.Close() }()
		_, _ = io.Copy(near, far)
	}))
}

// isIndex reports whether a host belongs to PyPI or conda-forge, or to this machine's settings for them.
func isIndex(host string) bool {
	known := "//pypi.org/ //files.pythonhosted.org/ //conda.anaconda.org/ " +
		os.Getenv("PIP_INDEX_URL") + os.Getenv("UV_DEFAULT_INDEX")
	return strings.Contains(known, "/"+host+"/")
}

// do runs a command that must succeed, and logs it.
func (v *visitor) do(name string, args ...string) string {
	v.t.Helper()
	start := time.Now()
	out := v.Run(name, args...)
	v.t.Logf("%s %s took %.1fs:\n%s", name, strings.Join(args, " "), time.Since(start).Seconds(), out)
	return out
}

// uploaded returns how many bytes the laptop has sent to the hosts.
func (v *visitor) uploaded() int {
	_, counters, _ := strings.Cut(v.laptop.Host.Run("cat", "/proc/net/dev"), "eth0:")
	n, _ := strconv.Atoi(strings.Fields(counters)[8])
	return n
}

// start runs up, and a compiled package on each host.
func (v *visitor) start(hosts ...string) {
	v.t.Helper()
	args := []string{"up", notAGuest}
	for _, name := range hosts {
		args = append(args, "ann@"+name)
	}
	v.do("pytasks", args...)
	out := v.do("python", "sim.py", strconv.Itoa(len(hosts)))
	for _, name := range hosts {
		machine := map[bool]string{false: "x86_64", true: "aarch64"}[name == "arm"]
		v.has(out, name+" &lt; _speedups.cpython-312-"+machine+"-linux-gnu.so\n")
	}
}

func (v *visitor) stop(hosts ...string) {
	v.t.Helper()
	v.do("pytasks", "down", "--delete-data")
	v.wantUntouched(hosts...)
}

func TestThreeCommandsFromWindows(t *testing.T) {
	harness.SkipIfShort(t)
	v := newVisitor(t, rig.Windows, []string{"a"}, "markupsafe")
	v.start("a")
	v.stop("a")
}

func TestStudyFromLaptops(t *testing.T) {
	harness.LeaveToTestAll(t)
	for _, system := range []rig.System{rig.Windows, rig.Mac} {
		t.Run(string(system), func(t *testing.T) {
			hosts := []string{"a", "b", "c"}
			v := newVisitor(t, system, hosts, "markupsafe", "pandas", "scikit-learn")
			v.start(hosts...)
			v.has(v.do("python", "train.py"), "slopes: 2.0 3.0\n")
			v.has(v.Read("models/one.txt")+" "+v.Read("best.txt"), "2.0 3.0")

			bytes, downloads := v.uploaded(), v.downloads.Load()
			v.has(v.do("python", "train.py"), "slopes: 2.0 3.0\n")
			if bytes, downloads = v.uploaded()-bytes, v.downloads.Load()-downloads; bytes > 200_000 || downloads > 0 {
				t.Errorf("the second run sent %d bytes and made %d downloads, want only its calls", bytes, downloads)
			}

			v.Write("data/zero.csv", "x,y\r\n0,0\r\n1,7\r\n")
			v.has(v.do("pytasks", "submit", "--detach", "--run", "study", "python", "train.py"), "may go offline now")
			v.has(v.do("pytasks", "runs", "attach", "study"), "slopes: 2.0 3.0 7.0\n")
			v.has(v.Read("models/zero.txt")+" "+v.Read("best.txt"), "7.0 7.0")
			v.stop(hosts...)
		})
	}
}

func TestARM64BesideX86(t *testing.T) {
	harness.LeaveToTestAll(t)
	hosts := []string{"a", "b", "arm"}
	v := newVisitor(t, rig.Linux, hosts, "markupsafe")
	v.start(hosts...)
	v.has(v.do("pytasks", "cluster", "status"), "Any one node can fail.")
	v.stop(hosts...)
}
