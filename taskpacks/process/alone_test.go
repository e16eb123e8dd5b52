//go:build linux

package process

import (
	"os/exec"
	"strconv"
	"testing"
)

func TestAreStrangers(t *testing.T) {
	for _, tt := range []struct {
		before, last, member int
		want                 bool
	}{
		{100, 110, 100, true}, {100, 110, 111, true}, {100, 110, 101, false}, {100, 110, 110, false},
		{0, 10, -1, false}, {100, 0, -1, false}, {100, 90, -1, false}, {100, 101 + maxNewPIDs, -1, false},
	} {
		if got := areStrangers(tt.before, tt.last, func(pid int) bool { return pid == tt.member }); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}

// TestChildAmongStrangers: the processes of others neither end a warm worker, nor hide its child.
func TestChildAmongStrangers(t *testing.T) {
	p := newHost(t, Config{}).NewPool(testProgram(t, "worker"))
	worker := call(t, p, "pid", nil)
	stranger := exec.Command("sleep", "60")
	if err := stranger.Start(); err != nil {
		t.Fatal(err)
	}
	defer stranger.Wait()
	defer stranger.Process.Kill()
	for range 2 {
		if again := call(t, p, "pid", nil); again != worker {
			t.Errorf("worker %s ran the call, want %s", again, worker)
		}
	}
	child, _ := strconv.Atoi(call(t, p, "spawn", arg{"argv": []string{"sleep"}}))
	defer slay(child)
	if child == 0 || alive(child) {
		t.Errorf("the child %d of a call is alive after it", child)
	}
}
