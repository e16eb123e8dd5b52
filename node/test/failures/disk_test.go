package failures

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// mountSmallDisk puts the node's data directory on its own file system of the given size.
func mountSmallDisk(p *harness.Process, mib int) {
	p.T.Helper()
	dir := filepath.Join(p.Dir, "data")
	if err := os.Mkdir(dir, 0o700); err != nil {
		p.T.Fatal(err)
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", mib)); err != nil {
		p.T.Skipf("mount a small disk: %v", err)
	}
	p.T.Cleanup(func() {
		p.Kill()
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			p.T.Errorf("unmount: %v", err)
		}
	})
}

// ballastFile is a file that takes up space on the node's disk.
func ballastFile(p *harness.Process) string { return filepath.Join(p.Dir, "data", "ballast") }

// fillDisk fills the node's disk until only free bytes are left.
func fillDisk(p *harness.Process, free int64) {
	p.T.Helper()
	f, err := os.OpenFile(ballastFile(p), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		p.T.Fatal(err)
	}
	defer f.Close()
	for {
		have, err := freeSpace(filepath.Join(p.Dir, "data"))
		if err != nil {
			p.T.Fatal(err)
		}
		if have <= free {
			return
		}
		if _, err := f.Write(make([]byte, min(have-free, 1<<20))); err != nil && !errors.Is(err, syscall.ENOSPC) {
			p.T.Fatal(err)
		}
	}
}

// freeDisk removes what fillDisk has written.
func freeDisk(p *harness.Process) {
	p.T.Helper()
	if err := os.Remove(ballastFile(p)); err != nil {
		p.T.Fatal(err)
	}
}

// startOnSmallDisks starts a cluster whose nodes each have a disk of 96 MiB, with a minimum of 32
// MiB free.
func startOnSmallDisks(t *testing.T, size int) harness.Cluster {
	t.Helper()
	return startOnDisks(t, size, 96, "32MiB")
}

func startOnDisks(t *testing.T, size, mib int, minimum string) harness.Cluster {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can mount small disks")
	}
	var ps harness.Cluster
	for i := range size {
		p := harness.NewProcess(t, fmt.Sprintf("n%d", i+1))
		mountSmallDisk(p, mib)
		ps = append(ps, p)
	}
	for _, p := range ps {
		p.Flags = append(ps.JoinFlags(), "--bootstrap-expect", fmt.Sprint(size), "--min-free-disk", minimum)
		p.Start()
	}
	ps.WaitReady()
	return ps
}

// TestLowDiskSpace leaves too little space on the disk of a follower, of the leader, or of all
// nodes. All nodes then reject new tasks with a code and the name of that node, while acknowledged
// tasks still finish. A repeated request still gets its first response, even if its arguments are
// too large for the log. When there is space again, the nodes accept new tasks without a restart.
func TestLowDiskSpace(t *testing.T) {
	harness.SkipIfShort(t)
	ps := startOnSmallDisks(t, 3)
	places := []string{"follower", "leader", "all"}
	if testing.Short() {
		places = places[:1] // all nodes must hear of the one that is short of space
	}
	for _, where := range places {
		t.Run(where, func(t *testing.T) {
			ps.ReportTo(t)
			leader := ps.Leader()
			short := harness.Cluster{leader}
			switch where {
			case "follower":
				short = ps.Without(leader)[:1]
			case "all":
				short = ps
			}
			ids := ps.SubmitAll(harness.Repeat(harness.SleepTask(2*time.Second), 3), 3)
			type request struct {
				body, id string
				headers  []string
			}
			var answered []request
			for _, size := range []int{10, 100_000} { // stored in the log, and as a blob
				args := fmt.Sprintf(`{"type":"test.main.echo","args":{"value":"%s"}`, strings.Repeat("x", size))
				answered = append(answered, request{body: args + "}",
					headers: []string{"Idempotency-Key", fmt.Sprint(where, size)}},
					request{body: args + fmt.Sprintf(`,"id":"%s-%d"}`, where, size)})
			}
			for i, r := range answered {
				answered[i].id = harness.StringField(ps[0].Request(http.StatusOK, http.MethodPost, "/task", r.body,
					r.headers...).Body, "id")
			}
			for _, p := range short {
				fillDisk(p, 20<<20)
			}
			for _, p := range ps {
				harness.Eventually(t, 20*time.Second, p.Name+" rejects new tasks", func() error {
					a, err := p.Send(http.MethodPost, "/task", harness.SleepTask(0))
					if err == nil && (a.Status != http.StatusServiceUnavailable || a.Code() != "disk_full" ||
						a.Header.Get("Retry-After") == "") {
						err = fmt.Errorf("got %v, Retry-After %q", a, a.Header.Get("Retry-After"))
					}
					if err == nil && !strings.Contains(harness.StringField(a.Body, "message"), "node n") {
						t.Errorf("%s: %v names no node", p.Name, a)
					}
					return err
				})
				for _, r := range answered {
					if got := harness.StringField(p.Request(http.StatusOK, http.MethodPost, "/task", r.body,
						r.headers...).Body, "id"); got != r.id {
						t.Errorf("%s: a repeated request got task %s, want %s", p.Name, got, r.id)
					}
				}
			}
			for _, id := range ids {
				ps[0].WaitSucceeded(id, 30*time.Second)
			}
			for _, p := range short { // each measures its own disk, and one is enough to reject tasks
				harness.Eventually(t, 20*time.Second, p.Name+" reports its low disk", func() error {
					a, err := p.Send(http.MethodGet, "/readyz", "")
					if err == nil && (a.Status != http.StatusOK || !strings.Contains(string(a.Body), "new tasks are refused")) {
						err = fmt.Errorf("got %v", a)
					}
					return err
				})
				other := ps.Without(p)[0]
				harness.Eventually(t, 20*time.Second, other.Name+" reports the low disk of "+p.Name, func() error {
					out, err := other.TryCLI("cluster", "status")
					if err == nil || !strings.Contains(out, "! Node "+p.Name+": only ") {
						return fmt.Errorf("%v: %s", err, out)
					}
					return nil
				})
			}
			for _, p := range short {
				freeDisk(p)
			}
			harness.Eventually(t, 20*time.Second, "new tasks are accepted again", func() error {
				a, err := ps[1].Send(http.MethodPost, "/task?wait=3s", harness.SleepTask(0))
				if err == nil && a.Status != http.StatusOK {
					err = fmt.Errorf("got %v", a)
				}
				return err
			})
		})
	}
}

// TestDiskFull fills a node's disk completely. The node stops with a message that says what to do,
// and does not start again until there is space. The other nodes keep working. When the disks of
// all nodes are full, nothing that was acknowledged is lost.
func TestDiskFull(t *testing.T) {
	harness.SkipIfShort(t)
	ps := startOnSmallDisks(t, 3)
	admin := harness.Bearer(ps[0].Login("admin", ps.AdminPassword()))
	var mu sync.Mutex
	var acknowledged []string
	var number atomic.Int64
	// load submits tasks until stop is closed. A rejected task is fine, a lost one is not. As soon as a
	// node notices that its disk is low, all tasks are rejected. load then changes labels instead,
	// because a node only stops when it fails to write.
	load := func(at harness.Cluster, stop chan struct{}) {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			body := fmt.Sprintf(`{"type":"test.main.echo","args":{"value":"%s"},"id":"full-%d"}`,
				strings.Repeat("x", 4000), number.Add(1))
			p := at[i%len(at)]
			switch a, err := p.Send(http.MethodPost, "/task", body); {
			case err != nil:
			case a.Status == http.StatusOK:
				mu.Lock()
				acknowledged = append(acknowledged, harness.StringField(a.Body, "id"))
				mu.Unlock()
			default:
				_, _ = p.Send(http.MethodPost, "/nodes/"+p.Name+"/labels", fmt.Sprintf(`{"change":"%d"}`, number.Load()),
					admin...)
			}
		}
	}
	during := func(at harness.Cluster, f func()) {
		stop := make(chan struct{})
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() { load(at, stop) })
		}
		f()
		close(stop)
		wg.Wait()
	}
	checkStopped := func(p *harness.Process) {
		t.Helper()
		p.WaitExit(time.Minute)
		if !strings.Contains(p.Log(), "no space is left in") ||
			!strings.Contains(p.Log(), "free some and start the node again") {
			t.Errorf("%s stopped without saying what to do", p.Name)
		}
		p.Start()
		if code := p.WaitExit(time.Minute); code != 1 {
			t.Errorf("%s started on a full disk: exit status %d, want 1", p.Name, code)
		}
		if last := harness.LastLines(p.Log(), 1); !strings.Contains(last, "--min-free-disk") {
			t.Errorf("the last line is %q, want what to do", last)
		}
	}

	full := ps.Leader()
	rest := ps.Without(full)
	during(rest, func() {
		fillDisk(full, 0)
		checkStopped(full)
		harness.Eventually(t, time.Minute, "the other nodes run tasks", func() error {
			a, err := rest[0].Send(http.MethodPost, "/task?wait=5s", harness.SleepTask(0))
			if err == nil && a.Status != http.StatusOK {
				err = fmt.Errorf("got %v", a)
			}
			return err
		})
	})
	freeDisk(full)
	full.Start()
	ps.WaitReady()

	during(ps, func() {
		for _, p := range ps {
			fillDisk(p, 0)
		}
		harness.Eventually(t, time.Minute, "no node accepts new tasks", func() error {
			for _, p := range ps { // some nodes have stopped, others still have one free page in their file
				if a, err := p.Send(http.MethodPost, "/task", harness.SleepTask(0)); err == nil &&
					a.Status != http.StatusServiceUnavailable {
					return fmt.Errorf("%s: %v", p.Name, a)
				}
			}
			return nil
		})
	})
	for _, p := range ps {
		p.Kill()
		freeDisk(p)
		p.Start()
	}
	ps.WaitReady()
	t.Logf("%d tasks were acknowledged", len(acknowledged))
	if len(acknowledged) == 0 {
		t.Fatal("no task was acknowledged")
	}
	for i, id := range acknowledged {
		ps[i%3].WaitSucceeded(id, time.Minute)
	}
	for _, p := range ps {
		if _, trace, found := strings.Cut(p.Log(), "panic:"); found {
			t.Errorf("%s panicked: %.2000s", p.Name, trace)
		}
	}
}

// freeSpace returns how many bytes an unprivileged process can still write to the disk of dir.
func freeSpace(dir string) (int64, error) {
	var s syscall.Statfs_t
	err := syscall.Statfs(dir, &s)
	return int64(s.Bavail) * s.Bsize, err
}
