//go:build linux

package up

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/lan/sshd"
)

// gridSearch has 48 calls. On a node, each notes its start in ~/gate, and waits until the test lets it pass.
const gridSearch = `import concurrent.futures, itertools, os, pathlib, sys, time
import pytasks

def fit(number, slope, offset):
    gate = pathlib.Path("/home/ann/gate")
    if gate.exists():
        with open(gate / "started", "a") as file:
            print(number, file=file)
        while number >= int((gate / "open").read_text() or 0):
            time.sleep(0.1)
    points = [map(float, line.split(",")) for line in open("points.csv")]
    error = sum((slope * x + offset - y) ** 2 for x, y in points)
    os.makedirs("models", exist_ok=True)
    pathlib.Path("models/%d.txt" % number).write_text("%s %s %s\n" % (slope, offset, error))
    with open("fits.log", "a") as file:
        print(number, file=file)
    return error, slope, offset

if __name__ == "__main__":
    pathlib.Path("points.csv").write_text(pathlib.Path("raw.txt").read_text().replace(" ", ","))
    pool = concurrent.futures.ProcessPoolExecutor() if sys.argv[1:] else pytasks.Executor()
    with pool, open("results.txt", "w") as results:
        futures = [pool.submit(fit, n, *point) for n, point in enumerate(itertools.product(range(8), range(6)))]
        for future in futures:
            print(*future.result())
            print(*future.result(), file=results, flush=True)
    print("best:", *min(future.result() for future in futures))
`

// study is a submitted grid search whose laptop is gone. The site's laptop is a second one.
type study struct {
	*site
	want     string         // what a local run prints and writes
	finished map[string]int // how often each finished call had started by then
}

const cpusOfStudy = 2

// describe prints the files of a study. Calls append in any order. A restart sets the open results.txt aside.
const describe = `; tail -n +1 points.csv results.txt models/*; sort -n fits.log; ls -A -I 'pytasks-unfinished*'`

func newStudy(t *testing.T) *study {
	harness.LeaveToTestAll(t)
	s := &study{site: newSite(t, "a", "b", "c"), finished: map[string]int{}}
	first, second := s.laptop, s.newLaptop("second")
	for name, host := range s.hosts {
		host.Write("gate/open", "0", 0o600)
		host.Write(".pytasks/default-"+name+"/options.yaml", fmt.Sprint("drain-timeout: 3s\ncpus: ", cpusOfStudy), 0o600)
	}
	for dir, laptop := range map[string]*sshd.Account{"local": first, "study": first, "clone": second} {
		laptop.Write(dir+"/study.py", gridSearch, 0o600)
		laptop.Write(dir+"/raw.txt", "0 1.2\n1 3.9\n2 7.1\n", 0o600)
	}
	s.want = first.Run("sh", "-c", "cd local; python3 -B study.py local"+describe)
	s.pytasks("up", "ann@a", "ann@b", "ann@c", "--shared", "/home/ann/gate")
	second.Run("pytasks", "up", "ann@a", "ann@b", "ann@c")
	first.Host.Delay(50 * time.Millisecond)
	// The gate is a file on the nodes that changes, so by default no result would be reused.
	s.has(first.Run("sh", "-c", "cd study; python3 -m venv --without-pip .venv; PYTASKS_REUSE=any "+
		"pytasks submit --detach --run study --lost-after 15s python study.py"), "may go offline now")
	first.Host.SwitchOff()
	s.laptop = second
	return s
}

func (s *study) get(to any, args ...string) error {
	out, _ := s.laptop.Command("pytasks", append(args, "--json")...).Output()
	return json.Unmarshal(out, to)
}

func (s *study) starts() map[string]int {
	counts := map[string]int{}
	for _, host := range s.hosts {
		text, _ := os.ReadFile(host.Home + "/gate/started")
		for number := range strings.FieldsSeq(string(text)) {
			counts[number]++
		}
	}
	return counts
}

// advance lets the first calls finish, and returns the node of the program, or "" if that waits.
func (s *study) advance(calls int) string {
	s.t.Helper()
	for _, host := range s.hosts {
		host.Write("gate/open", fmt.Sprint(calls), 0o600)
	}
	var task struct{ Node, Status string }
	harness.Eventually(s.t, 2*patience, "the calls", func() error {
		if got := len(s.starts()); got < calls { // the program may still wait for a CPU, and then counts nothing
			return fmt.Errorf("%d have started, want %d", got, calls)
		}
		var run struct{ Program string }
		if err := s.get(&run, "runs", "show", "study"); err != nil {
			return err
		}
		return s.get(&task, "task", "get", run.Program)
	})
	if s.t.Logf("after %d calls, the program is %+v", calls, task); task.Status == "FAILURE" {
		s.t.Fatal(s.refused("runs", "attach", "study"))
	}
	log, starts := s.laptop.Run("sh", "-c", "cd clone; timeout 2 pytasks runs attach study 2>/dev/null; true"), s.starts()
	for number := range min(strings.Count(log, "\n"), calls) { // the program has these results
		if name := fmt.Sprint(number); s.finished[name] == 0 {
			s.finished[name] = starts[name]
		}
	}
	return map[string]string{"STARTED": task.Node}[task.Status]
}

// finish compares the outcome with the local one. stops is how often a node has stopped.
func (s *study) finish(stops int) {
	s.t.Helper()
	s.advance(48)
	s.has(s.laptop.Run("sh", "-c", "cd clone; pytasks runs attach study"), "has restarted")
	if got := s.laptop.Run("sh", "-c", "cd clone; pytasks runs attach study 2>/dev/null"+describe); got != s.want {
		s.t.Errorf("got:\n%s\nwant:\n%s", got, s.want)
	}
	repeats := 0
	for number, count := range s.starts() {
		if repeats += count - 1; s.finished[number] != 0 && count != s.finished[number] {
			s.t.Errorf("call %s has started %d times, but had finished after %d", number, count, s.finished[number])
		}
	}
	if s.t.Logf("%d calls were repeated", repeats); repeats > stops*cpusOfStudy {
		s.t.Errorf("want at most %d: one for each CPU of a node that has stopped", stops*cpusOfStudy)
	}
}

func (s *study) switchOn(hosts ...string) {
	for _, name := range hosts {
		s.hosts[name].Host.Plug()
		s.hosts[name].Serve()
	}
	s.pytasks("up")
}

func TestSubmittedProgramOutlastsItsNodes(t *testing.T) {
	s := newStudy(t)
	lost := s.advance(10)
	s.hosts[lost].Host.SwitchOff()
	harness.Eventually(t, patience, "the restart", func() error {
		if s.advance(10) == lost {
			return errors.New("the cluster has not given up the node yet")
		}
		return nil
	})
	s.advance(20) // the program needs the CPU of a call
	s.switchOn(lost)

	lost = s.status().Leader
	s.hosts[lost].Host.SwitchOff()
	s.advance(30)
	for name, host := range s.hosts {
		if name != lost {
			host.Host.SwitchOff()
		}
	}
	s.switchOn("a", "b", "c")
	s.finish(4)
}

func TestSubmittedProgramOutlastsAnUpgrade(t *testing.T) {
	s := newStudy(t)
	s.advance(20)
	s.writeNewer()
	s.pytasks("up", "--binary", "newer")
	s.finish(3)
}
