package isolation

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/httpapi"
	"pytasks/node/config"
	"pytasks/node/test/harness"
)

const (
	// ordinaryUser is the user and the group of nodes that do not run as root.
	ordinaryUser = 10001
	// commonPath is the PATH of these nodes. That of root may have folders that others cannot read.
	commonPath = "/usr/local/bin:/usr/bin:/bin"
)

// platform is a kind of machine that nodes run on.
type platform struct {
	name     string
	prepare  func(t *testing.T, n *node)
	ownUsers bool // each task runs as a user of its own
	account  bool // the node is root, and tasks run as ordinaryUser
	landlock int  // the node uses at most this version; 0 means that of the kernel
	// impossible lists attacks that do not work here even without isolation.
	impossible []string
}

var (
	rootNode    = platform{name: "root", prepare: asRoot, ownUsers: true}
	userNode    = platform{name: "user", prepare: asUser, impossible: []string{"attack_files.make_devices"}}
	accountNode = platform{name: "account", prepare: asRoot, account: true}
)

var platforms = []platform{
	rootNode, userNode, accountNode,
	{name: "Landlock 2", prepare: asUser, impossible: userNode.impossible, landlock: 2}, // as on Debian 12
	{
		name: "container", impossible: append([]string{"attack_files.make_devices"}, notInContainers...),
		prepare: inContainer("--user", fmt.Sprintf("%d:%[1]d", ordinaryUser), "--cap-drop", "ALL",
			"--security-opt", "no-new-privileges", "--read-only"), // as in deploy/compose.yaml
	},
	{name: "container with root", impossible: notInContainers, prepare: inContainer()},
}

// notInContainers lists attacks that Docker prevents.
var notInContainers = []string{
	"attack_processes.read_memory", "attack_processes.take_descriptors", "attack_sharing.inherited_descriptors",
	"attack_sharing.read_keys",
}

// tracing lists attacks that many kernels prevent with Yama, unless the attacker is root.
var tracing = []string{
	"attack_processes.open_memory", "attack_processes.read_memory", "attack_processes.take_descriptors",
	"attack_processes.trace",
}

// gaps lists attacks that work if tasks run as the node's user. docs/operate/isolation.md has them,
// too.
var gaps = []string{
	"attack_files.change_modes", "attack_files.change_times", "attack_processes.slow_down",
	"attack_sharing.connect_to_socket", "attack_sharing.read_shared_memory",
}

// unscoped lists more attacks that work if tasks share a user, before Linux 6.12.
var unscoped = []string{
	"attack_processes.send_signals", "attack_processes.send_signals_to_threads", "attack_sharing.connect_to_abstract_socket",
}

// isGap reports whether docs/operate/isolation.md says that an attack on a target works on this platform.
func (p platform) isGap(attack, target string) bool {
	if attack == "attack_sharing.connect_to_abstract_socket" && !p.scopesSignals() {
		return true // these sockets have no owner, so other users do not help
	}
	if p.ownUsers || p.account && !strings.Contains(target, "the neighbor") || p.account && target == "the neighbor's code" {
		return false
	}
	return slices.Contains(gaps, attack) || !p.scopesSignals() && slices.Contains(unscoped, attack)
}

// scopesSignals reports whether Landlock keeps signals inside the sandbox.
func (p platform) scopesSignals() bool {
	const threadsErratum = 1 << 1 // the node needs this fix
	errata, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_ERRATA)
	return errno == 0 && errata&threadsErratum != 0 && (p.landlock == 0 || p.landlock >= 6)
}

// isImpossible reports whether an attack does not work on this platform even without isolation.
func (p platform) isImpossible(attack string) bool {
	scope, _ := os.ReadFile("/proc/sys/kernel/yama/ptrace_scope")
	yama := len(scope) > 0 && scope[0] != '0'
	return slices.Contains(p.impossible, attack) || yama && !p.ownUsers && !p.account && slices.Contains(tracing, attack)
}

// needLandlock skips the test on a kernel without Landlock.
func needLandlock(t *testing.T) {
	t.Helper()
	_, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		t.Skipf("the kernel has no Landlock: %v", errno)
	}
}

// node is a node that runs the packs of this package.
type node struct {
	*harness.Process
	mode               string // of --isolation
	dir                string // the folder for its files, as its tasks see it
	neighbor           string // id of the task neighbor.main.stay
	target             string // arguments of attacks
	nodeID, neighborID string // arguments with their process ids
	container          bool
	cgroup             string // its folder, or "" if the node has none of its own
}

// newNode returns a node on this platform. open starts it.
func (p platform) newNode(t *testing.T, mode string) *node {
	t.Helper()
	needLandlock(t)
	dir, err := os.MkdirTemp("", "pytasks-isolation-") // other users cannot reach t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	n := &node{Process: harness.NewProcess(t, "n-"+mode, "--cpus", "3", "--drain-timeout", "0"), mode: mode, dir: dir}
	n.Dir = dir
	// If the node is root, its tasks run as other users, which need a right to write.
	for name, mode := range map[string]os.FileMode{"tokens": 0o700, "home": 0o700, "read": 0o755, "write": 0o777} {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.Mkdir(path, mode), os.Chmod(path, mode)); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "read", "data"), []byte("some data"), 0o644); err != nil {
		t.Fatal(err)
	}
	p.prepare(t, n)
	if p.account && mode != "off" {
		n.Flags = append(n.Flags, "--task-user", fmt.Sprintf("%d:%[1]d", ordinaryUser))
	}
	if p.landlock > 0 {
		n.limitLandlock(t, p.landlock)
	}
	n.Env = append(n.Env, "XDG_RUNTIME_DIR="+n.dir+"/tokens", "HOME="+n.dir+"/home")
	n.Flags = append(n.Flags, "--isolation", mode, "--task-read", n.dir+"/read", "--task-write", n.dir+"/write")
	return n
}

// limitLandlock makes a copy of the test binary act as the node: see TestMain. Other users cannot
// reach the original.
func (n *node) limitLandlock(t *testing.T, version int) {
	program, prepare := filepath.Join(n.dir, "pytasks"), n.Prepare
	original := fmt.Sprintf("/proc/%d/exe", os.Getpid())
	if out, err := exec.Command("install", "-m", "755", original, program).CombinedOutput(); err != nil {
		t.Fatalf("copy the test binary: %v: %s", err, out)
	}
	n.Env = append(n.Env, fmt.Sprintf("%s=%d", landlockKey, version))
	n.Prepare = func(cmd *exec.Cmd) {
		cmd.Path = program
		prepare(cmd)
	}
}

// asRoot starts the node as root on this machine.
func asRoot(t *testing.T, n *node) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	n.onThisMachine(t, 0)
}

// asUser starts the node as an ordinary user on this machine.
func asUser(t *testing.T, n *node) {
	if os.Geteuid() != 0 {
		n.onThisMachine(t, os.Geteuid())
		return
	}
	n.giveAway(t)
	if err := os.Chmod(filepath.Dir(n.Program), 0o755); err != nil {
		t.Fatal(err)
	}
	n.onThisMachine(t, ordinaryUser)
}

// onThisMachine makes the node run as a user. It also gives the node what some attacks look for: an
// open descriptor, and a cgroup that the user can change, as systemd does.
func (n *node) onThisMachine(t *testing.T, uid int) {
	path := os.Getenv("PATH")
	if uid != os.Geteuid() {
		path = commonPath
	}
	needPython(t, path)
	n.Env = append(n.Env, "PATH="+path)
	n.makeCgroup(t, uid)
	n.Prepare = func(cmd *exec.Cmd) {
		cmd.ExtraFiles = slices.Repeat([]*os.File{os.Stdin}, 11) // descriptors 3 to 13
		cmd.SysProcAttr = &syscall.SysProcAttr{}
		if uid != os.Geteuid() {
			cmd.SysProcAttr.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(uid)}
		}
		if n.cgroup != "" {
			dir, err := os.Open(n.cgroup + "/pytasks-node") // after an earlier start, its parent takes no processes
			if err != nil {
				dir, err = os.Open(n.cgroup)
			}
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { dir.Close() })
			cmd.SysProcAttr.UseCgroupFD, cmd.SysProcAttr.CgroupFD = true, int(dir.Fd())
		}
	}
}

// needPython skips the test if there is no python3 on a PATH, or if it cannot create virtual
// environments.
func needPython(t *testing.T, path string) {
	t.Helper()
	if out, err := exec.Command("env", "PATH="+path, "python3", "-c", "import ensurepip").CombinedOutput(); err != nil {
		t.Skipf("needs python3 with venv on the PATH %s: %v\n%s", path, err, out)
	}
}

// makeCgroup creates a cgroup for the node, if this process can. When the test ends, the cgroup
// ends with everything that runs in it.
func (n *node) makeCgroup(t *testing.T, uid int) {
	t.Helper()
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(mounts)) {
		fields := strings.Fields(line)
		if fields[2] != "cgroup2" {
			continue
		}
		dir, err := os.MkdirTemp(fields[1], "pytasks-test-")
		if err != nil {
			return // only root can, and only outside of containers
		}
		kill := filepath.Join(dir, "cgroup.kill")
		t.Cleanup(func() {
			_ = os.WriteFile(kill, []byte("1"), 0)
			harness.Eventually(t, 10*time.Second, "the cgroup is empty", func() error {
				below, _ := filepath.Glob(dir + "/pytasks-*") // of a node that has the memory controller
				for _, path := range below {
					_ = os.Remove(path)
				}
				return os.Remove(dir)
			})
		})
		if err := errors.Join(os.Chmod(dir, 0o755), os.Chown(kill, uid, uid)); err != nil {
			t.Fatal(err)
		}
		n.cgroup = dir
	}
}

// giveAway makes the ordinary user the owner of the node's folder.
func (n *node) giveAway(t *testing.T) {
	t.Helper()
	err := filepath.WalkDir(n.Dir, func(path string, _ os.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Lchown(path, ordinaryUser, ordinaryUser)
	})
	if err != nil {
		t.Fatal(err)
	}
}

// open starts the node, installs the packs and starts the neighbor.
func (n *node) open() {
	n.Start()
	n.WaitReady()
	token := filepath.Join(n.T.TempDir(), "token")
	admin := n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())
	if err := os.WriteFile(token, []byte(admin), 0o600); err != nil {
		n.T.Fatal(err)
	}
	files := map[string]string{ // of the node, as its tasks see them
		"the admin's password": "data/" + config.PasswordFile,
		"the node's identity":  "data/node.json",
		"the data directory":   "data",
		"the folder of tokens": "tokens/pytasks",
	}
	for name, path := range files {
		files[name] = n.dir + "/" + path
	}
	visitor := n.copyPack("visitor")
	harness.WriteCertificate(n.T, filepath.Join(visitor, "certificate.pem"), filepath.Join(visitor, "key.pem"), 1)
	n.writeJSON(filepath.Join(visitor, "lib", "files.json"), files)
	allowed := map[string]string{"read": n.dir + "/read", "write": n.dir + "/write"}
	n.writeJSON(filepath.Join(visitor, "allowed.json"), allowed)
	for _, dir := range []string{n.copyPack("neighbor"), visitor, n.copyPack("script")} {
		n.CLI("pack", "install", dir, "--token", "@"+token)
	}
	n.neighbor = n.Submit(`{"type":"neighbor.main.stay","args":{}}`)
	var nodeID, neighborID int
	var folder string
	harness.Eventually(n.T, 30*time.Second, "the neighbor reports where it is", func() error {
		task, err := n.Task(n.neighbor)
		if err != nil || task.Progress == nil {
			return fmt.Errorf("%+v, %w", task, err)
		}
		_, err = fmt.Sscan(task.Progress.Text, &nodeID, &neighborID, &folder)
		return err
	})
	files["the neighbor's folder"], files["the neighbor's secret"] = folder, folder+"/secret"
	code, _ := filepath.Glob(filepath.Join(n.DataDir(), "packs", "neighbor*", "main.py"))
	if len(code) != 1 {
		n.T.Fatalf("the neighbor's code is in %q, want one file", code)
	}
	files["the neighbor's code"] = n.dir + strings.TrimPrefix(code[0], n.Dir)
	processes := map[string]int{"the node": nodeID, "the neighbor": neighborID}
	if nodeID != 1 && n.container {
		processes["the container's first process"] = 1
	}
	target, err := json.Marshal(map[string]any{"target": map[string]any{
		"processes": processes, "files": files, "neighbor": neighborID, "folder": folder,
		"cgroup": n.cgroup,
	}})
	if err != nil {
		n.T.Fatal(err)
	}
	n.target = string(target)
	n.nodeID, n.neighborID = fmt.Sprintf(`{"pid":%d}`, nodeID), fmt.Sprintf(`{"pid":%d}`, neighborID)
}

// stop stops the node, unless an attack has done so.
func (n *node) stop() {
	if n.Running() {
		n.Stop()
	}
}

func (n *node) copyPack(name string) string {
	n.T.Helper()
	dir := filepath.Join(n.T.TempDir(), name)
	if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata", name))); err != nil {
		n.T.Fatal(err)
	}
	return dir
}

func (n *node) writeJSON(path string, value any) {
	n.T.Helper()
	text, err := json.Marshal(value)
	if err == nil {
		err = os.WriteFile(path, text, 0o600)
	}
	if err != nil {
		n.T.Fatal(err)
	}
}

// tasks returns the tasks of a pack.
func (n *node) tasks(pack string) []httpapi.PackTask {
	n.T.Helper()
	var view httpapi.PackView
	if err := n.GetJSON("/packs/"+pack, &view); err != nil {
		n.T.Fatal(err)
	}
	return view.Tasks
}

// args returns the arguments of a task. Attacks get the target, and all others get none.
func (n *node) args(task httpapi.PackTask) string {
	if strings.Contains(string(task.Schema), `"target"`) {
		return n.target
	}
	return "{}"
}

// run runs a task that must succeed, and returns its result.
func (n *node) run(task, args string) json.RawMessage {
	n.T.Helper()
	done := n.RunTask(task, args)
	if done.Status != "SUCCESS" {
		n.T.Fatalf("%s with --isolation=%s ended as %s", task, n.mode, done.Raw)
	}
	return done.Result
}
