//go:build linux

package process

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/machine"
)

// TestSharesKeepWorkers checks that idle workers end only as far as a new one needs their card.
func TestSharesKeepWorkers(t *testing.T) {
	h := newHost(t, Config{})
	pools := map[string]*Pool{}
	run := func(name string, share float64) int {
		t.Helper()
		if pools[name] == nil {
			pools[name] = h.NewPool(testProgram(t, "worker"))
		}
		ctx := taskpacks.WithCall(t.Context(), taskpacks.Call{CPU: 1, GPUs: []string{"0"}, GPUShare: share})
		result, err := pools[name].Call(ctx, Request{Task: "pid"})
		if err != nil {
			t.Fatal(err)
		}
		pid, _ := strconv.Atoi(string(result))
		return pid
	}
	a, b, c := run("a", 0.25), run("b", 0.25), run("c", 0.5)
	if run("a", 0.25) != a {
		t.Error("a worker has ended although all fit")
	}
	busy, _ := pools["c"].take(kindOf(taskpacks.WithCall(t.Context(),
		taskpacks.Call{CPU: 1, GPUs: []string{"0"}, GPUShare: 0.5}), "", &Request{}))
	run("d", 0.25)
	pools["c"].put(busy)
	for pid, want := range map[int]error{a: nil, b: syscall.ESRCH, c: nil} {
		if err := syscall.Kill(pid, 0); err != want {
			t.Errorf("process %d of %d, %d and %d: got %v, want %v", pid, a, b, c, err, want)
		}
	}
}

func TestWhoUsesACard(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs Linux")
	}
	// A daemon of a task has left its group, and its parent has ended.
	dir := t.TempDir()
	daemonize := exec.Command("setsid", "sh", "-c", "sleep 60 >/dev/null 2>&1 & echo $!")
	daemonize.Env = append(os.Environ(), "HOME="+dir+"/1")
	out, err := daemonize.Output()
	if err != nil {
		t.Fatal(err)
	}
	daemon, _ := strconv.Atoi(strings.TrimSpace(string(out)))
	defer syscall.Kill(daemon, syscall.SIGKILL)
	const hidden = 1 << 23 // above all ids of Linux
	worker := []*procgroup.Group{{PID: hidden + 1, Resources: procgroup.Resources{GPUs: "0"}}}
	type sample struct {
		pids   []int
		memory int64
		groups []*procgroup.Group
		taken  bool
	}
	for name, samples := range map[string][]sample{
		"a colleague":               {{}, {pids: []int{os.Getppid()}, groups: worker, taken: true}, {}},
		"our worker and a daemon":   {{pids: []int{worker[0].PID, daemon, os.Getpid()}, groups: worker}},
		"our worker, while it ends": {{pids: []int{worker[0].PID}, groups: worker}, {pids: []int{worker[0].PID}}, {pids: []int{worker[0].PID}}},
		"a command that has ended":  {{}, {pids: []int{hidden}}, {}},
		"hidden from the start":     {{pids: []int{hidden}, taken: true}, {pids: []int{hidden}, groups: worker, taken: true}},
		"hidden beside our worker":  {{pids: []int{worker[0].PID, hidden}, groups: worker}, {pids: []int{hidden}, groups: worker, taken: true}},
		"ids of the host":           {{pids: []int{hidden}, groups: worker}, {pids: []int{hidden}, groups: worker}, {pids: []int{hidden}}, {pids: []int{hidden}, taken: true}},
		"no list, only memory":      {{memory: 30}, {memory: 90, groups: worker}, {memory: 90}, {memory: 90, taken: true}, {memory: 30}},
	} {
		users := cardUsers{dir: dir}
		for i, s := range samples {
			cards := []machine.Card{{Name: "0", PIDs: s.pids, Sizes: map[int]int64{}, Memory: s.memory << 30, TotalMemory: 100 << 30}}
			for _, pid := range s.pids {
				cards[0].Sizes[pid] = 1 << 30
			}
			if users.judge(cards, s.groups, time.Now()); cards[0].Taken != s.taken {
				t.Errorf("%s, sample %d: taken is %v, want %v", name, i, cards[0].Taken, s.taken)
			}
		}
	}
}

func TestJobOrDesktop(t *testing.T) {
	const absent, unknown = 0, -1
	worker := []*procgroup.Group{{PID: 1 << 23, Resources: procgroup.Resources{GPUs: "0"}}}
	type sample struct {
		second, mib int
		busy        float64
		groups      []*procgroup.Group
		why         string // "" if the card is free
	}
	const recent = "is new there, or has just computed"
	for name, samples := range map[string][]sample{
		"a file manager":            {{0, 54, 0, nil, ""}, {2, 54, 0.9, nil, ""}, {4, 54, 0.9, nil, ""}},
		"a new file manager":        {{0, absent, 0, nil, ""}, {2, 54, 0, worker, ""}},
		"a remote desktop":          {{0, 510, 0, nil, recent}, {12, 510, 0.05, nil, ""}},
		"beside our load":           {{0, 176, 0, nil, recent}, {20, 176, 1, worker, ""}, {22, 176, 1, worker, ""}, {24, 176, 1, nil, ""}},
		"a job that has just begun": {{0, absent, 0, nil, ""}, {20, 104, 0, worker, recent}, {130, 104, 0, nil, recent}, {150, 104, 0, nil, ""}},
		"a small job that computes": {{0, 300, 0.5, nil, recent}, {2, 300, 0.5, nil, recent}, {100, 300, 0, nil, recent}, {130, 300, 0, nil, ""}},
		"a model that sleeps":       {{0, 700, 0, nil, "holds 700 MiB"}, {86400, 700, 0, nil, "holds 700 MiB"}},
		"a job that grows":          {{0, 300, 0, nil, recent}, {20, 300, 0, nil, ""}, {22, 9000, 0, worker, "holds 9000 MiB"}},
		"Xwayland on WSL 2":         {{0, unknown, 0, nil, recent}, {12, unknown, 0, nil, ""}},
		"a job on WSL 2":            {{0, absent, 0, nil, ""}, {2, unknown, 0, nil, "unknown"}, {86400, unknown, 0, nil, "unknown"}},
		"exclusive, with MPS":       {{0, 30, 0, nil, ""}},
		"exclusive, with a job":     {{0, 104, 0, nil, "holds 104 MiB"}, {86400, 104, 0, nil, "holds 104 MiB"}},
	} {
		users, start := cardUsers{dir: t.TempDir()}, time.Now()
		for _, s := range samples {
			cards := []machine.Card{{Name: "0", Busy: s.busy, TotalMemory: 24 << 30, Exclusive: strings.HasPrefix(name, "exclusive")}}
			if s.mib != absent {
				cards[0].PIDs = []int{os.Getppid()}
			}
			if s.mib > 0 {
				cards[0].Sizes = map[int]int64{os.Getppid(): int64(s.mib) << 20}
			}
			users.judge(cards, s.groups, start.Add(time.Duration(s.second)*time.Second))
			if c := cards[0]; c.Taken != (s.why != "") || !strings.Contains(c.Why, s.why) {
				t.Errorf("%s, second %d: taken is %v because %q, want %q", name, s.second, c.Taken, c.Why, s.why)
			}
		}
	}
}

// TestBrokenSMI checks that the cards are given out while nvidia-smi is missing, fails or hangs.
func TestBrokenSMI(t *testing.T) {
	dir := t.TempDir()
	sleep, _ := exec.LookPath("sleep")
	t.Setenv("PATH", dir)
	for _, script := range []string{"", "exit 9", "exec " + sleep + " 600"} {
		if script != "" {
			if err := os.WriteFile(filepath.Join(dir, "nvidia-smi"), []byte("#!/bin/sh\n"+script), 0o755); err != nil {
				t.Fatal(err)
			}
		}
		var reported error
		_, err := readCards(t.Context(), []string{"0"}, 100*time.Millisecond, func(err error) { reported = err })
		if err == nil || reported != err {
			t.Errorf("%q: got %v, and %v was reported; want the same error", script, err, reported)
		}
	}
	t.Setenv("PATH", "")
	ctx, cancel := context.WithCancel(t.Context())
	newHost(t, Config{}).WatchGPUs(ctx, []string{"3"}, func(cards []machine.Card) {
		if cancel(); len(cards) != 1 || cards[0].Name != "3" || cards[0].Taken {
			t.Errorf("got %+v, want a free card", cards)
		}
	})
}
