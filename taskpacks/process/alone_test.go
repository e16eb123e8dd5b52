//go:build linux

package process

import (
	"os/exec"
	"strconv"
	"testing"
)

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

func TestNoGaps(t *testing.T) {
	if gaps := newHost(t, Config{}).Gaps(); len(gaps) > 0 {
		t.Errorf("got %q, want none on a usual Linux", gaps)
	}
}
