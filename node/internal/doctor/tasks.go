package doctor

import (
	"archive/zip"
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"pytasks/node/config"
	"pytasks/taskpacks"
	"pytasks/taskpacks/machine"
	"pytasks/taskpacks/packdir"
	"pytasks/taskpacks/sandbox"
)

// tasks has the checks that run tasks.
type tasks struct {
	*doctor
	scratch string
	runtime *packdir.Runtime
	probes  pack
}

// checkTasks runs tasks as the node would, with scratch in place of its data directory.
func (d *doctor) checkTasks(ctx context.Context, scratch string) error {
	t := &tasks{doctor: d, scratch: scratch}
	before := modesOf(d.Node.TaskWrite)
	box, err := t.openRuntime()
	for i, mode := range modesOf(d.Node.TaskWrite) {
		if mode != before[i] {
			d.say("folders", Warning, "To leave it as it was, undo that, and use --task-user.",
				"%s now belongs to the group of all tasks, as after a start of the node; it had %s",
				d.Node.TaskWrite[i], before[i])
		}
	}
	if err != nil {
		d.say("sandbox", Problem, "", "%v", err)
		d.say("tasks", Skipped, "", "they need the sandbox")
		return nil
	}
	if !t.checkSandbox(box) {
		d.say("tasks", Skipped, "", "they need the sandbox")
		return t.runtime.Close()
	}
	t.checkPrograms(ctx)
	if !t.checkPython(ctx) {
		d.say("tasks", Skipped, "", "the checks of requirements, folders, DNS, memory and GPUs need Python")
		return t.runtime.Close()
	}
	t.checkRequirements(ctx)
	t.checkFolders(ctx)
	t.checkDNS(ctx)
	t.checkMemory(ctx)
	t.checkGPUs(ctx)
	return errors.Join(t.probes.Close(), t.runtime.Close())
}

// modesOf returns the mode and the group of each path, or "" if it is missing.
func modesOf(paths []string) []string {
	modes := make([]string, len(paths))
	for i, path := range paths {
		if info, err := os.Stat(path); err == nil {
			stat := info.Sys().(*syscall.Stat_t)
			modes[i] = fmt.Sprintf("mode %04o and group %d", stat.Mode&0o7777, stat.Gid)
		}
	}
	return modes
}

// openRuntime opens the runtime, and returns its sandbox. That is nil with --isolation off.
func (t *tasks) openRuntime() (box *sandbox.Sandbox, err error) {
	cfg, work, envs := &t.Node, filepath.Join(t.scratch, "work"), filepath.Join(t.scratch, "envs")
	if err := errors.Join(os.Mkdir(work, 0o700), os.Mkdir(envs, 0o700)); err != nil {
		return nil, err
	}
	if cfg.Isolation != config.IsolationOff {
		if box, err = sandbox.Open(cfg.Sandbox(work, t.TokenDir, t.scratch)); err != nil {
			return nil, err
		}
	}
	env, unset := cfg.TaskEnv.Resolve()
	for _, name := range unset {
		t.say("options", Warning, "Set it for the node, or use --task-env "+name+"=VALUE.",
			"tasks do not get %s, because the node does not have it", name)
	}
	t.runtime, err = packdir.NewWithEnv(packdir.Config{
		WorkDir: work, EnvDir: envs, Python: cfg.Python, StartTimeout: cfg.PackTimeout, MaxMemory: cfg.TaskMaxMemory,
		GPUs: cfg.GPUs, Sandbox: box, Logger: t.log,
	}, env)
	return box, err
}

// checkSandbox reports the layers and the gaps of the sandbox, and whether the node runs tasks in it.
func (t *tasks) checkSandbox(box *sandbox.Sandbox) bool {
	if box == nil {
		t.say("sandbox", Warning, "Remove --isolation off.", "tasks can read the node's files and secrets")
		return true
	}
	usable := box.Holds() || t.Node.Isolation != config.IsolationRequire
	if !usable {
		t.say("sandbox", Problem, "Close the gaps below, or remove --isolation require.",
			"the node runs no Python and command packs, because the sandbox is not complete")
	} else if layers := box.Layers(); len(layers) > 0 {
		t.say("sandbox", OK, "", "%s", strings.Join(layers, ", "))
	}
	for _, gap := range box.Gaps() {
		t.say("sandbox", Warning, "", "%s", gap)
	}
	return usable
}

func (t *tasks) checkPrograms(ctx context.Context) {
	if err := t.try(ctx, "programs", commandPack()); err != nil {
		t.say("programs", Problem, "Mount the data directory without noexec (systemd: ExecPaths=), or choose another one.",
			"command packs and packages with native code cannot run: %v", err)
		return
	}
	t.say("programs", OK, "", "tasks can run programs from the data directory")
}

// checkPython opens the pack of the other checks, and reports whether its tasks run.
func (t *tasks) checkPython(ctx context.Context) bool {
	var version string
	var err error
	if t.probes, err = t.open(ctx, "probes", files{"main.py": probes}); err == nil {
		version, err = t.probes.call(ctx, taskpacks.Call{}, "interpreter", args{})
	}
	switch {
	case errors.Is(err, taskpacks.ErrNotEligible): // the error has the remedy
		t.say("Python", Problem, "", "%s", strings.TrimPrefix(err.Error(), taskpacks.ErrNotEligible.Error()+": "))
	case err != nil:
		t.say("Python", Problem, "Allow the folders that this Python needs with --task-read, pass its variables with "+
			"--task-env, or choose another one with --python.", "%s does not run in the sandbox: %v", t.Node.Python, err)
	default:
		t.say("Python", OK, "", "%s runs tasks", version)
	}
	return err == nil
}

func (t *tasks) checkRequirements(ctx context.Context) {
	if err := t.try(ctx, "requirements", requirementsPack()); err != nil {
		t.say("requirements", Problem, "This Python needs venv and pip (Debian, Ubuntu: apt install python3-venv). "+
			"Check also the node's settings for pip and uv.", "packs with requirements cannot be installed: %s",
			t.withInstallerLog(err))
		return
	}
	t.say("requirements", OK, "", "a wheel was installed in a new virtual environment")
}

// withInstallerLog returns the text of an error, with the end of the installer's log in place of the
// line that names it: the file is removed with the scratch folder.
func (t *tasks) withInstallerLog(err error) string {
	const keep = 8
	lines, envs := strings.Split(err.Error(), "\n"), filepath.Join(t.scratch, "envs")
	files, _ := os.ReadDir(envs)
	for _, file := range files {
		if filepath.Ext(file.Name()) == ".log" {
			text, _ := os.ReadFile(filepath.Join(envs, file.Name()))
			log := strings.Split(strings.TrimSpace(string(text)), "\n")
			lines = slices.DeleteFunc(lines, func(line string) bool { return strings.Contains(line, file.Name()) })
			lines = append(lines, log[max(0, len(log)-keep):]...)
		}
	}
	return strings.Join(lines, "\n")
}

// checkFolders checks the files and folders that the operator has shared with tasks.
func (t *tasks) checkFolders(ctx context.Context) {
	for _, shared := range []struct {
		task, remedy string
		paths        []string
	}{
		{"read", "Check its permissions, and --task-user (systemd: ProtectHome=).", t.Node.TaskRead},
		{"write", "Check its permissions, and --task-user (systemd: ReadWritePaths=).", t.Node.TaskWrite},
	} {
		for _, path := range shared.paths {
			if _, err := t.probes.call(ctx, taskpacks.Call{}, shared.task, args{"path": path}); err != nil {
				t.say("folders", Problem, shared.remedy, "tasks cannot %s %s: %v", shared.task, path, err)
			} else {
				t.say("folders", OK, "", "tasks can %s %s", shared.task, path)
			}
		}
	}
	for _, path := range t.Node.TaskWrite {
		if file, _ := t.probes.call(ctx, taskpacks.Call{}, "find_read_only", args{"path": path}); file != "" {
			t.say("folders", Warning, "Give the files in "+path+" to the account of tasks. On a root node, name it with "+
				"--task-user.", "tasks cannot change %s", file)
		}
	}
}

// checkDNS checks that tasks resolve names as the node does. It asks only for names that the operator
// has given.
func (t *tasks) checkDNS(ctx context.Context) {
	var resolved []string
	works := true
	for _, file := range []string{"/etc/resolv.conf", "/etc/hosts", "/etc/nsswitch.conf"} {
		if _, err := os.ReadFile(file); err != nil {
			continue
		}
		if _, err := t.probes.call(ctx, taskpacks.Call{}, "read", args{"path": file}); err != nil {
			real, _ := filepath.EvalSymlinks(file)
			t.say("DNS", Problem, "Let all users read "+real+", and allow it with --task-read.",
				"tasks cannot read %s: %v", file, err)
			works = false
		}
	}
	for _, name := range t.hostNames() {
		_, err := t.probes.call(ctx, taskpacks.Call{}, "resolve", args{"name": name})
		if err == nil {
			resolved = append(resolved, name)
			continue
		}
		if _, outside := lookup(ctx, name); outside == nil {
			t.say("DNS", Problem, "Allow the files that the resolver needs with --task-read.",
				"the node resolves %s, but tasks do not: %v", name, err)
			works = false
		} else if slices.Contains(t.Lookup, name) {
			t.say("DNS", Problem, "Check the name, and the name servers in /etc/resolv.conf.",
				"neither the node nor tasks resolve %s: %v", name, err)
			works = false
		}
	}
	if works {
		text := "tasks can read the resolver's settings"
		if len(resolved) > 0 {
			text += ", and resolve " + strings.Join(resolved, ", ")
		}
		t.say("DNS", OK, "", "%s", text)
	}
}

// hostNames returns localhost and the names in the configuration.
func (t *tasks) hostNames() []string {
	names := append([]string{"localhost"}, t.Lookup...)
	for _, addr := range t.Node.Join {
		host, _, _ := net.SplitHostPort(addr)
		names = append(names, host)
	}
	for _, index := range t.Node.Indexes {
		if u, err := url.Parse(index); err == nil {
			names = append(names, u.Hostname())
		}
	}
	slices.Sort(names)
	isNoName := func(host string) bool { return host == "" || net.ParseIP(host) != nil }
	return slices.DeleteFunc(slices.Compact(names), isNoName)
}

// checkMemory runs a task that takes more memory than it may.
func (t *tasks) checkMemory(ctx context.Context) {
	const limit, size = 48 << 20, 128 << 20
	_, err := t.probes.call(ctx, taskpacks.Call{Memory: limit}, "allocate", args{"size": size})
	by, noCgroups := t.runtime.MemoryLimiter()
	var failure *taskpacks.Error
	switch stopped := errors.As(err, &failure) && failure.Reason == taskpacks.ReasonMemory; {
	case by == "":
		t.say("memory limit", Warning, "", "this system cannot limit the memory of tasks")
	case err == nil:
		t.say("memory limit", Problem, "Run the node in a cgroup of its own with the memory controller (systemd: "+
			"Delegate=memory).", "a task with a limit of %s could use %s", config.RoundSize(limit), config.RoundSize(size))
	case !stopped:
		t.say("memory limit", Problem, "Check the memory that is left on this machine, and the kernel's log.",
			"a task above its limit failed for another reason: %v", err)
	case noCgroups != nil:
		t.say("memory limit", OK, "", "a task above its limit was stopped, by measuring. For exact limits: %v", noCgroups)
	default:
		t.say("memory limit", OK, "", "a task above its limit was stopped by its cgroup")
	}
}

// checkGPUs opens each GPU that the node offers.
func (t *tasks) checkGPUs(ctx context.Context) {
	if t.Node.GPUs == 0 {
		t.say("GPU", OK, "", "the node offers none")
	}
	for _, gpu := range machine.FirstGPUs(t.Node.GPUs) {
		name, err := t.probes.call(ctx, taskpacks.Call{GPUs: []string{gpu}}, "cuda", args{})
		if err != nil {
			t.say("GPU", Problem, gpuRemedy(err), "tasks cannot use GPU %s: %v", gpu, err)
		} else {
			t.say("GPU", OK, "", "tasks can use GPU %s, %s", gpu, name)
		}
	}
}

// gpuRemedy returns what helps with an error of the task "cuda". The numbers are CUresult's.
func gpuRemedy(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, "libcuda"):
		return "Install NVIDIA's driver, or pass the folder of libcuda.so.1 with --task-env LD_LIBRARY_PATH=FOLDER. " +
			"To offer no GPUs, use --gpus 0."
	case strings.HasSuffix(text, "error 100"), strings.HasSuffix(text, "error 101"): // no device, invalid device
		return "Check --gpus, and that the node may use /dev/nvidia* (systemd: PrivateDevices=no)."
	case strings.HasSuffix(text, "error 803"):
		return "The driver's library and its kernel module have different versions: restart the machine."
	}
	return "Check that nvidia-smi works, and run as root: nvidia-modprobe -u -c0"
}

// callTimeout limits each task of a check.
const callTimeout = time.Minute

// files are the contents of a folder, by path.
type files map[string]string

// probes has the tasks of most checks.
//
//go:embed probes/main.py
var probes string

// commandPack has a program of its own, which runs from the data directory.
func commandPack() files {
	return files{
		"package.json": `{"kind": "command", "tasks": {"run": {"argv": ["bin/run"], "input": "argv", "output": "text"}}}`,
		"bin/run":      "#!/bin/sh\necho ok\n",
	}
}

// requirementsPack needs an environment. It brings its wheel, so nothing is downloaded.
func requirementsPack() files {
	const info = "doctor_probe-1.dist-info/"
	var wheel bytes.Buffer
	archive := zip.NewWriter(&wheel)
	for path, text := range (files{
		"doctor_probe.py": "",
		info + "METADATA": "Metadata-Version: 2.1\nName: doctor-probe\nVersion: 1\n",
		info + "WHEEL":    "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
		info + "RECORD":   "doctor_probe.py,,\n" + info + "METADATA,,\n" + info + "WHEEL,,\n" + info + "RECORD,,\n",
	}) {
		file, _ := archive.Create(path) // writing to memory does not fail
		_, _ = file.Write([]byte(text))
	}
	_ = archive.Close()
	return files{
		"main.py":          "import doctor_probe\nfrom pytasks import task\n\n@task\ndef run(): pass\n",
		"requirements.txt": "doctor-probe\n",

		"wheels/doctor_probe-1-py3-none-any.whl": wheel.String(),
	}
}

// pack is an open pack of a check.
type pack struct{ *packdir.Opened }

// open writes a pack to the scratch folder, and opens it as a node opens an installed one.
func (t *tasks) open(ctx context.Context, name string, contents files) (pack, error) {
	dir := filepath.Join(t.scratch, "packs", name)
	for path, text := range contents {
		path = filepath.Join(dir, path)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o700)); err != nil {
			return pack{}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, t.Node.PackTimeout)
	defer cancel()
	opened, err := t.runtime.Open(ctx, dir, name, nil)
	return pack{opened}, err
}

// try opens a pack and runs its task "run".
func (t *tasks) try(ctx context.Context, name string, contents files) error {
	p, err := t.open(ctx, name, contents)
	if err != nil {
		return err
	}
	_, err = p.call(ctx, taskpacks.Call{}, "run", args{})
	return errors.Join(err, p.Close())
}

// args are the arguments of a task.
type args map[string]any

// call runs a task. It returns the result if that is text.
func (p pack) call(ctx context.Context, call taskpacks.Call, task string, in args) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	call.ID, call.Attempt, call.Node, call.CPU = "doctor", 1, "doctor", 1
	raw, err := json.Marshal(in)
	if err != nil {
		return "", err
	}
	for i := range p.Pack.Funcs {
		if f := &p.Pack.Funcs[i]; f.Name == p.Manifest.Name+".main."+task {
			result, err := f.Call(taskpacks.WithCall(ctx, call), raw)
			var text string
			_ = json.Unmarshal(result, &text)
			return text, err
		}
	}
	return "", fmt.Errorf("the pack %s has no task %s", p.Manifest.Name, task)
}
