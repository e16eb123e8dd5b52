package doctor

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"pytasks/cluster/secret"
	"pytasks/node/internal/doctor"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
	"pytasks/node/test/ports"
)

func TestMain(m *testing.M) { harness.Main(m) }

// report is the output of one run.
type report struct {
	t        *testing.T
	OK       bool
	Findings []doctor.Finding
}

// command returns the arguments for a node with free ports and a data directory in dir. flags override them.
func command(t *testing.T, dir string, flags ...string) []string {
	addrs := ports.Free(t, 3)
	return append([]string{harness.Program(t), "doctor", "--data-dir", filepath.Join(dir, "data"), "--gpus", "0",
		"--min-free-disk", "1MiB", "--http", addrs[0], "--gossip", addrs[1], "--cluster", addrs[2]}, flags...)
}

func run(t *testing.T, argv ...string) report {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), argv[0], append(argv[1:], "--json")...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, _ := cmd.Output()
	r := report{t: t}
	if err := json.Unmarshal(out, &r); err != nil {
		t.Fatalf("%v in %s%s", err, out, &stderr)
	}
	problems := slices.ContainsFunc(r.Findings, func(f doctor.Finding) bool { return f.Status == doctor.Problem })
	if code := cmd.ProcessState.ExitCode(); r.OK == problems || (code == 1) != problems || code > 1 {
		t.Fatalf("exit status %d does not fit %s%s", code, out, &stderr)
	}
	return r
}

// want checks that there is a finding whose text and remedy contain all parts.
func (r report) want(check string, status doctor.Status, parts ...string) {
	r.t.Helper()
	for _, f := range r.Findings {
		missing := func(part string) bool { return !strings.Contains(f.Text+"\n"+f.Remedy, part) }
		if f.Check == check && f.Status == status && !slices.ContainsFunc(parts, missing) {
			return
		}
	}
	r.t.Errorf("got %+v\nwant %s %s with %q", r.Findings, check, status, parts)
}

func (r report) wantOK() {
	r.t.Helper()
	if !r.OK {
		r.t.Errorf("got %+v, want no problem", r.Findings)
	}
}

// noPython makes a run quick, for checks that do not need tasks.
const noPython = "--python=/no/python"

// useUV makes a run with tasks quicker, because installing pip takes most of its time.
func useUV(t *testing.T) { t.Setenv("PATH", filepath.Dir(libraries.UV())+":"+os.Getenv("PATH")) }

func TestHealthyMachine(t *testing.T) {
	harness.NeedPython(t)
	dir, shared := filepath.Join(t.TempDir(), "odd [1] é"), t.TempDir()
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	r := run(t, command(t, dir, "--task-write", shared, "--lookup", "localhost")...)
	r.wantOK()
	for _, check := range []string{
		"data directory", "sandbox", "programs", "Python", "requirements", "folders", "DNS", "memory limit", "GPU",
		"ports", "join",
	} {
		r.want(check, doctor.OK)
	}
	for _, folder := range []string{dir, shared} {
		if left, err := os.ReadDir(folder); err != nil || len(left) > 0 {
			t.Errorf("got %v, %v in %s, want nothing", left, err, folder)
		}
	}
}

func TestSharedFolderOfRoot(t *testing.T) {
	harness.SkipIfShort(t)
	needRoot(t)
	harness.NeedPython(t)
	useUV(t)
	shared := t.TempDir()
	write(t, filepath.Join(shared, "old.db"), "")
	r := run(t, command(t, t.TempDir(), "--task-write", shared)...)
	r.want("folders", doctor.Warning, shared+" now belongs to the group", "it had mode 07", "and group 0")
	r.want("folders", doctor.Warning, "cannot change "+filepath.Join(shared, "old.db"), "--task-user")
}

func TestText(t *testing.T) {
	code, out := harness.RunProgram(t, command(t, t.TempDir(), noPython, "--min-free-disk", "1000TiB")[1:]...)
	harness.CheckContains(t, out, "problem  data directory  ", "\n                         Make room, or lower",
		"problem  Python  ", "--python", "skipped  tasks  ", "ok       ports  ", "found 2 problems")
	if code != 1 {
		t.Errorf("got exit status %d, want 1", code)
	}
}

func TestBadOptions(t *testing.T) {
	run(t, command(t, t.TempDir(), "--advertise", "192.0.2.1")...).want("options", doctor.Problem, "--secret-file")
	r := run(t, command(t, t.TempDir(), "--task-read", "/no/folder")...)
	r.want("sandbox", doctor.Problem, "/no/folder")
	r.want("tasks", doctor.Skipped)
}

func TestDataDirectory(t *testing.T) {
	dir := t.TempDir()
	data := filepath.Join(dir, "data")
	write(t, data, "a file")
	run(t, command(t, dir)...).want("data directory", doctor.Problem, "not a directory", "--data-dir")

	dir = t.TempDir()
	data = filepath.Join(dir, "data")
	write(t, filepath.Join(data, "node.json"), "{}")
	run(t, command(t, dir, noPython)...).want("data directory", doctor.Problem, "chmod 0700")

	needRoot(t)
	if err := os.Chown(filepath.Join(data, "node.json"), 65534, 65534); err != nil {
		t.Fatal(err)
	}
	r := run(t, command(t, dir)...)
	r.want("data directory", doctor.Problem, "runs as nobody", "as the node's user")
	r.want("tasks", doctor.Skipped)
}

// TestBrokenMounts runs the checks in a mount namespace, after a shell script has changed it.
func TestBrokenMounts(t *testing.T) {
	harness.SkipIfShort(t)
	needRoot(t)
	harness.NeedPython(t)
	if out, err := exec.Command("unshare", "--mount", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create namespaces here: %v %s", err, out)
	}
	useUV(t)
	dir, shared := t.TempDir(), t.TempDir()
	hosts := filepath.Join(t.TempDir(), "hosts")
	write(t, hosts, "127.0.0.1 localhost\n127.0.0.2 only.example\n")
	if err := os.Chmod(hosts, 0o600); err != nil { // root's alone
		t.Fatal(err)
	}
	files := filepath.Join(t.TempDir(), "nsswitch.conf")
	write(t, files, "passwd: files\ngroup: files\nhosts: files\n") // no name server is asked
	script := fmt.Sprintf(`mount -t tmpfs -o noexec none %q && mount -t tmpfs -o ro none %q &&
		mount --bind %q /etc/hosts && mount --bind %q /etc/nsswitch.conf && exec "$@"`, dir, shared, hosts, files)
	r := run(t, append([]string{"unshare", "--mount", "sh", "-c", script, "sh"},
		command(t, dir, "--task-write", shared, "--lookup", "only.example,nowhere.example")...)...)
	r.want("programs", doctor.Problem, "noexec")
	r.want("folders", doctor.Problem, "cannot write "+shared, "Read-only", "ReadWritePaths=")
	r.want("DNS", doctor.Problem, "cannot read /etc/hosts")
	r.want("DNS", doctor.Problem, "the node resolves only.example, but tasks do not")
	r.want("DNS", doctor.Problem, "neither the node nor tasks resolve nowhere.example")
}

// driver stands for libcuda. Like the real one, it names its thread, which the sandbox must allow. Only GPU 0 works.
const driver = `
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
int cuInit(int flags) {
	if (open("/proc/thread-self/comm", O_WRONLY | O_TRUNC) < 0) return 304;
	return strcmp(getenv("CUDA_VISIBLE_DEVICES"), "0") ? 100 : 0;
}
int cuDeviceGet(int *device, int number) { return *device = 0; }
int cuDeviceGetName(char *name, int size, int device) { strcpy(name, "Mock 100"); return 0; }
`

func TestGPUsAndRequirements(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	lib := t.TempDir()
	write(t, filepath.Join(lib, "cuda.c"), driver)
	build := exec.Command("cc", "-shared", "-fPIC", "-o", "libcuda.so.1", "cuda.c")
	build.Dir = lib
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("cc: %v %s", err, out)
	}
	t.Setenv("CUDA_VISIBLE_DEVICES", "0,1")
	t.Setenv("PIP_REQUIRE_HASHES", "1") // a setting of the operator that breaks ordinary requirements
	t.Setenv("UV_REQUIRE_HASHES", "1")
	r := run(t, command(t, t.TempDir(), "--gpus", "2", "--task-env", "LD_LIBRARY_PATH="+lib)...)
	r.want("GPU", doctor.OK, "GPU 0, Mock 100")
	r.want("GPU", doctor.Problem, "GPU 1", "error 100", "--gpus")
	r.want("requirements", doctor.Problem, "cannot be installed", "doctor-probe")
}

func TestPortInUse(t *testing.T) {
	addr := ports.Free(t, 1)[0]
	conn, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	run(t, command(t, t.TempDir(), noPython, "--gossip", addr)...).want("ports", doctor.Problem, addr, "another --gossip")
}

func TestJoin(t *testing.T) {
	harness.SkipIfShort(t)
	nodes := harness.StartCluster(t, 1)
	node, free := nodes[0], ports.Free(t, 2)
	right, wrong := harness.WriteSecretFile(t, harness.DefaultSecret()), harness.WriteSecretFile(t, secret.New())
	join := func(secretFile string, flags ...string) report {
		return run(t, command(t, t.TempDir(), append(flags, noPython, "--secret-file", secretFile)...)...)
	}

	r := join(right, "--join", node.GossipAddr+","+free[0])
	r.want("join", doctor.OK, node.GossipAddr)
	r.want("join", doctor.Warning, free[0], "refused")
	if members := nodes.Members(); len(members) != 1 {
		t.Errorf("got the members %v, want only the node", members)
	}
	join(wrong, "--join", node.GossipAddr).want("join", doctor.Problem, "same secret")
	join(right, "--join", node.ClusterAddr).want("join", doctor.Problem, "--gossip port")
	join(right, "--join", free[0]).want("join", doctor.Problem, "refused", "Start the node")
	join(right, "--join", free[0], "--gossip", free[0]).want("join", doctor.OK, "no other node")
	join(right, "--join", free[0]+","+free[1], "--gossip", free[0], "--bootstrap-expect", "2").
		want("join", doctor.Warning, free[1])
}

// TestRunningNode checks a node of a cluster while it runs a task, with the node's own options.
func TestRunningNode(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	useUV(t)
	nodes := harness.StartCluster(t, 3)
	node := nodes[0]
	nodes.WaitAllRunTasks()
	load := nodes.StartLoad(1)
	r := run(t, append([]string{harness.Program(t), "doctor", "--gpus", "0", "--secret-file",
		harness.WriteSecretFile(t, harness.DefaultSecret())}, append(node.Cmd.Args[2:], nodes.JoinFlags()...)...)...)
	load.WaitMore(5)
	load.Stop()
	r.wantOK()
	r.want("ports", doctor.OK, "running")
	r.want("join", doctor.OK, nodes[1].GossipAddr)
	r.want("join", doctor.OK, nodes[2].GossipAddr)
	nodes.WaitVoters(3)
	wantNoScratch(t, filepath.Join(node.DataDir(), "work"))
}

func TestInterrupt(t *testing.T) {
	harness.NeedPython(t)
	dir := t.TempDir()
	argv := command(t, dir)
	cmd := exec.CommandContext(t.Context(), argv[0], argv[1:]...)
	stdout, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var out string
	for buf, sent := make([]byte, 4096), false; ; {
		n, err := stdout.Read(buf)
		if out += string(buf[:n]); err != nil {
			break
		}
		if !sent && strings.Contains(out, "runs tasks") {
			sent = cmd.Process.Signal(syscall.SIGINT) == nil
		}
	}
	if err := cmd.Wait(); err == nil || strings.Contains(out, "problem") || strings.Contains(out, "can work") {
		t.Errorf("got %v and\n%s\nwant a failure without a verdict", err, out)
	}
	wantNoScratch(t, dir)
}

func wantNoScratch(t *testing.T, dir string) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil || slices.ContainsFunc(files, func(f os.DirEntry) bool { return strings.Contains(f.Name(), "doctor") }) {
		t.Errorf("got %v, %v in %s, want no files of the check", files, err, dir)
	}
}

func needRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}
