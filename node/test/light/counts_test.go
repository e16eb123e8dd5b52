package light

import (
	"flag"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

var countedNodes = flag.Int("nodes", 10, "the number of processes in TestLeaderCounts, at least 8")

// TestLeaderCounts gives real processes the load of the simulation's TestCrowd, and prints the same counts of the leader.
func TestLeaderCounts(t *testing.T) {
	harness.LeaveToTestAll(t)
	const holders, cpus, idleSeconds, singleSeconds = 7, 32, 10, 10
	flags := []string{"--cpus", strconv.Itoa(cpus), "--rate-limit", "0"}
	ps := harness.StartCluster(t, holders, flags...)
	ps.WaitVoters(5)
	leader := ps.Leader()
	leader.Token = leader.Login("admin", ps.AdminPassword())
	invitation := leader.Invite("--temporary", "--uses", strconv.Itoa(*countedNodes))
	var guests harness.Cluster
	for i := holders; i < *countedNodes; i++ {
		guests = append(guests, ps.NewInvited(fmt.Sprint("g", i), invitation, flags...))
	}
	harness.StartAll(guests...)
	guests.WaitReady()
	time.Sleep(10 * time.Second) // as in the simulation

	submitted := 0
	submit := func(count int, lasting time.Duration) {
		tasks := strings.Join(harness.Repeat(harness.SleepTask(lasting), count), ",")
		leader.Request(http.StatusOK, http.MethodPost, "/tasks/batch", `{"tasks":[`+tasks+`]}`)
	}
	awaitAll := func() {
		harness.Eventually(t, time.Minute, "all tasks succeed", func() error {
			var count struct{ Tasks map[string]int }
			if err := leader.GetJSON("/tasks/count", &count); err != nil || count.Tasks["SUCCESS"] != submitted {
				return fmt.Errorf("got %v and %v, want %d successes", count.Tasks, err, submitted)
			}
			return nil
		})
	}
	rows := []string{"| the leader, for each | CPU, µs | messages | bytes | log entries |", "|---|---|---|---|---|"}
	phase := func(name string, n int, f func()) {
		before := spendingOf(t, leader)
		f()
		after := spendingOf(t, leader)
		each := func(key string) float64 { return (after[key] - before[key]) / float64(n) }
		messages := each("data_segs_in") + each("data_segs_out")
		rows = append(rows, fmt.Sprintf("| %s | %.0f | %.2f | %.0f | %.3f |",
			name, each("cpu")*1e6, messages, each("bytes_sent")+each("bytes_received"), each("entries")))
		if messages <= 0 || ps.Leader() != leader {
			t.Errorf("%s: got %.2f messages and the leader %s, want some and %s", name, messages, ps.Leader().Name, leader.Name)
		}
	}
	phase("idle second", idleSeconds, func() { time.Sleep(idleSeconds * time.Second) })
	phase("task that arrives alone", singleSeconds**countedNodes, func() {
		var wg sync.WaitGroup
		gap := time.Second / time.Duration(*countedNodes)
		for ; submitted < singleSeconds**countedNodes; submitted++ {
			wg.Go(func() { submit(1, 250*time.Millisecond) })
			time.Sleep(gap)
		}
		wg.Wait()
		awaitAll()
	})
	const bursts = 5
	phase("task of a burst that fills all slots", bursts*cpus**countedNodes, func() {
		for range bursts {
			for left := cpus * *countedNodes; left > 0; left -= 1000 {
				submit(min(left, 1000), 500*time.Millisecond)
			}
			submitted += cpus * *countedNodes
			awaitAll()
		}
	})
	fmt.Fprintf(t.Output(), "\n%d processes\n\n%s\n", *countedNodes, strings.Join(rows, "\n"))
}

// spendingOf returns the sums of the counters of a node's open TCP connections, by their names in ss. It adds the CPU
// seconds as "cpu", and the length of the log as "entries".
func spendingOf(t *testing.T, p *harness.Process) map[string]float64 {
	t.Helper()
	sums := map[string]float64{}
	add := func(key, text string) {
		n, err := strconv.ParseFloat(text, 64)
		if err != nil {
			t.Fatal(err)
		}
		sums[key] += n
	}
	sockets, err := exec.Command(harness.NeedProgram(t, "iproute2", "bin/ss"), "-tinpO").Output()
	if err != nil {
		t.Fatal(err)
	}
	counter := regexp.MustCompile(`((?:data_segs|bytes)_\w+):(\d+)`)
	for line := range strings.Lines(string(sockets)) {
		if strings.Contains(line, fmt.Sprintf("pid=%d,", p.Cmd.Process.Pid)) {
			for _, match := range counter.FindAllStringSubmatch(line, -1) {
				add(match[1], match[2])
			}
		}
	}
	metrics := string(p.Request(http.StatusOK, http.MethodGet, "/metrics", "").Body)
	for key, name := range map[string]string{"entries": "pytasks_state_applied_index", "cpu": "process_cpu_seconds_total"} {
		_, rest, _ := strings.Cut(metrics, "\n"+name+" ")
		value, _, _ := strings.Cut(rest, "\n")
		add(key, value)
	}
	return sums
}
