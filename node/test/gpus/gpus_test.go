package gpus

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMain(m *testing.M) { harness.Main(m) }

// start starts nodes with these flags, each with mock GPUs of its own.
func start(t *testing.T, python string, flags ...[]string) (ps harness.Cluster, cards []*harness.MockGPUs) {
	for i, own := range flags {
		p := harness.NewProcess(t, fmt.Sprint("n", i+1), append(own, "--python", python)...)
		ps, cards = append(ps, p), append(cards, harness.NewMockGPUs(t))
		p.Env = append(p.Env, "PATH="+cards[i].Path())
		if slices.Contains(own, "mode=exclusive") {
			cards[i].SetMode("Exclusive_Process")
		}
	}
	for _, p := range ps {
		p.Flags = append(append(ps.JoinFlags(), p.Flags...), "--bootstrap-expect", fmt.Sprint(len(ps)))
		p.Start()
	}
	ps.WaitReady()
	ps.WaitAllRunTasks()
	return ps, cards
}

// run runs a program of testdata, and returns what it has printed.
func run(p *harness.Process, python, file string, args ...string) string {
	p.T.Helper()
	cmd := exec.CommandContext(p.T.Context(), python, append([]string{"-B", filepath.Join("testdata", file)}, args...)...)
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL, "PYTHONPATH="+p.InstallClient())
	out, err := cmd.CombinedOutput()
	if err != nil {
		p.T.Fatalf("%s %s: %v\n%s", file, args, err, out)
	}
	return string(out)
}

func waitsWith(p *harness.Process, id, reason string) {
	p.T.Helper()
	harness.Eventually(p.T, 30*time.Second, "the task says why it waits", func() error {
		if task, err := p.Task(id); err != nil || task.Status != "PENDING" || !strings.Contains(task.Pending, reason) {
			return fmt.Errorf("got %+v, %v, want %q", task, err, reason)
		}
		return nil
	})
}

func othersUse(p *harness.Process, name string, cards int) {
	p.T.Helper()
	harness.Eventually(p.T, 30*time.Second, "the node knows who uses its cards", func() error {
		if got := p.Member(name).Taken.GPU; got != cards {
			return fmt.Errorf("others use %d GPUs of %s, want %d", got, name, cards)
		}
		return nil
	})
}

func waitEnded(t *testing.T, idle int) {
	t.Helper()
	harness.Eventually(t, 30*time.Second, "the idle worker ends", func() error {
		if syscall.Kill(idle, 0) == nil {
			return fmt.Errorf("process %d still runs", idle)
		}
		return nil
	})
}

func TestGPUs(t *testing.T) {
	python := libraries.Python()
	ps, cards := start(t, python, []string{"--cpus", "8", "--gpus", "2", "--label", "name=n1"},
		[]string{"--cpus", "4", "--gpus", "1", "--label", "mode=exclusive"},
		[]string{"--cpus", "4", "--gpus", "0", "--label", "name=n3"})
	p := ps[2]
	const onFirst = `"where":{"name":"n1"}`
	test := func(name string, f func(t *testing.T)) {
		t.Run(name, func(t *testing.T) { ps.ReportTo(t); f(t) })
	}

	test("a share lies on one card", func(t *testing.T) {
		var ids []string
		for range 2 {
			ids = append(ids, p.Submit(harness.SleepTask(time.Hour, `"gpu":0.6`, onFirst)))
			p.WaitStarted(ids[len(ids)-1])
		}
		third := p.Submit(harness.SleepTask(0, `"gpu":0.6`, onFirst))
		waitsWith(p, third, "starts when one of 2 running tasks ends")
		harness.CheckContains(t, p.CLI("task", "explain", third), "has only 0.4 GPUs free")
		harness.CheckContains(t, p.CLI("task", "get", third), "0.6 GPU")
		harness.CheckContains(t, p.CLI("node", "ls"), "1.2 of 2")
		if task := p.RunTask("test.main.add", `{"x":1,"y":2}`, `"gpu":0.4`, onFirst); task.GPU != 1 || task.GPUExact != 0.4 {
			t.Errorf("the task has %d and exactly %v GPUs, want 1 and 0.4", task.GPU, task.GPUExact)
		}
		p.CLI("task", "cancel", ids[0], ids[1])
		p.WaitSucceeded(third, time.Minute)
	})

	test("every way to call", func(t *testing.T) {
		harness.CheckContains(t, run(p, python, "shares.py"), "all is well")
		harness.CheckContains(t, p.CLI("exec", "--gpu", "0.25", "--where", "name=n1", "--run", "share",
			"echo card=$CUDA_VISIBLE_DEVICES $XLA_PYTHON_CLIENT_PREALLOCATE"), "card=", " false")
		if out, err := p.TryCLI("exec", "--gpu", "1.5", "true"); err == nil || !strings.Contains(out, "a share of one GPU") {
			t.Errorf("--gpu 1.5: got %v, %s", err, out)
		}
	})

	test("other people", func(t *testing.T) {
		idle, _ := strconv.Atoi(strings.TrimSpace(run(p, python, "shares.py", "pid")))
		cards[0].Use(map[int]int{idle: 0, os.Getpid(): 1})
		othersUse(p, "n1", 1)
		waitEnded(t, idle)
		p.CLI("exec", "--gpu", "0.5", "--where", "name=n1", "--run", "used", "sleep 0.3")
		var used wire.Run
		if err := json.Unmarshal([]byte(p.CLI("runs", "show", "used", "--json")), &used); err != nil {
			t.Fatal(err)
		}
		if u := used.Usage; u.GPU < 0.15 || u.GPUBusy < 0.59*u.GPU || u.GPUBusy > 0.61*u.GPU || u.GPUMemory != 300<<20 {
			t.Errorf("the run has used %+v, want half of the first card, which is 60 %% busy", u)
		}
		harness.CheckContains(t, p.CLI("runs", "show", "used"), "cards 60 % busy")
		harness.CheckContains(t, string(ps[0].Request(http.StatusOK, http.MethodGet, "/metrics", "").Body),
			`pytasks_gpu_taken{gpu="0"} 0`, `pytasks_gpu_taken{gpu="1"} 1`, `pytasks_gpu_busy_ratio{gpu="0"} 0.6`)

		cards[0].Use(map[int]int{os.Getppid(): 0, os.Getpid(): 1})
		othersUse(p, "n1", 2)
		for _, task := range ps.RunAll(harness.Repeat(harness.SleepTask(0, `"gpu":1`), 6), 6) {
			if task.Node != "n2" {
				t.Errorf("a task ran on %s, want n2", task.Node)
			}
		}
		id := p.Submit(harness.SleepTask(0, `"gpu":0.25`, onFirst))
		waitsWith(p, id, "other people use 2 GPUs of node n1")
		harness.CheckContains(t, p.CLI("node", "ls"), "0 of 2 (others use 2)")
		harness.CheckContains(t, p.CLI("cluster", "status"), "Node n1 leaves 2 of 2 GPUs to other people",
			fmt.Sprintf("GPU 1: process %d holds 2000 MiB", os.Getpid()))
		cards[0].Use(nil)
		p.WaitSucceeded(id, time.Minute)
	})

	test("shares take turns on an exclusive card", func(t *testing.T) {
		const where = `"where":{"mode":"exclusive"}`
		idle, _ := strconv.Atoi(strings.TrimSpace(run(p, python, "shares.py", "share")))
		p.CLI("exec", "--gpu", "0.25", "--where", "mode=exclusive", "true")
		waitEnded(t, idle)
		first := p.Submit(harness.SleepTask(time.Hour, `"gpu":0.25`, where))
		p.WaitStarted(first)
		second := p.Submit(harness.SleepTask(0, `"gpu":0.25`, where))
		waitsWith(p, second, "running task")
		p.CLI("task", "cancel", first)
		p.WaitSucceeded(second, time.Minute)
		ps.RunAll(harness.Repeat(harness.SleepTask(50*time.Millisecond, `"gpu":0.25`, where), 8), 8)
	})

	test("clients learn the driver's CUDA", func(t *testing.T) {
		admin := harness.Bearer(p.Login("admin", ps.AdminPassword()))
		answer := p.Request(http.StatusOK, http.MethodPost, "/environments/check", `{"parts": []}`, admin...)
		harness.CheckContains(t, string(answer.Body), `"gpus":true,"cuda":"12.4"`)
	})

	test("libraries", func(t *testing.T) {
		harness.CheckContains(t, run(p, python, "libraries.py"), "all is well")
		out, _ := p.TryCLI("exec", "echo RuntimeError: No CUDA GPUs are available >&2; false")
		harness.CheckContains(t, out, "ask for one with --gpu 1")
	})
}

// TestTorch checks what callers hear if PyTorch finds no GPU.
func TestTorch(t *testing.T) {
	harness.LeaveToTestAll(t)
	python := libraries.Program("pytorch", "python3")
	for _, gpus := range []string{"0", "1"} {
		ps, _ := start(t, python, []string{"--gpus", gpus})
		harness.CheckContains(t, run(ps[0], python, "with_torch.py", gpus), "all is well")
		ps[0].Stop()
	}
}
