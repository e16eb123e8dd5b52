package pool

import (
	"os"
	"strconv"
	"strings"
	"testing"
)

func run(t *testing.T, line string, variables ...string) *process {
	t.Helper()
	dir := t.TempDir()
	p, err := start([]string{"/bin/sh", "-c", line}, []string{"PATH=" + os.Getenv("PATH")}, variables, dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = p.log.Close() })
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		t.Errorf("got the files %v, want none", files)
	}
	return p
}

// TestVariablesOnStandardInput does what ssh does: it passes on the input, but not the environment.
func TestVariablesOnStandardInput(t *testing.T) {
	const text = `it's $(echo x) "y" \n`
	p := run(t, `env -i /bin/sh -c 'eval "$(/bin/cat)"; printf %s "$A"'`, "A="+text)
	if <-p.done; p.err != nil || !strings.HasSuffix(p.explain(""), strconv.Quote(text)) {
		t.Errorf("got %q and %v, want %q", p.explain(""), p.err, text)
	}
}

func TestOutput(t *testing.T) {
	p := run(t, `seq 100000; echo "job 7"; echo "+ ssh $PYTASKS_JOIN failed" >&2; exit 3`, "PYTASKS_JOIN=pti1_a-B_9")
	<-p.done
	got := p.explain("failed")
	if !strings.HasSuffix(got, `100000 job 7 + ssh *** failed"`) || len(got) > 2*maxOutput || p.err == nil {
		t.Errorf("got %q and %v, want the end of both streams without the invitation", got, p.err)
	}
}

func TestStop(t *testing.T) {
	p := run(t, "sleep 1000; true")
	if p.stop(); p.isRunning() {
		t.Error("the command still runs")
	}
}
