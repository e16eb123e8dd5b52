package tasks

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/node/test/harness"
)

// maxInline is the size in bytes up to which arguments and results are kept in the log. Larger ones
// become blobs.
const maxInline = 64 << 10

// TestLargeValues checks that arguments and results of any size arrive unchanged at other nodes,
// even if one disk damages them, and that values above the limit are rejected.
func TestLargeValues(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--max-args", "6MiB", "--max-result", "5MiB")
	t.Run("five megabytes", func(t *testing.T) {
		ps.ReportTo(t)
		args := harness.EchoArgs(1, 5<<20)
		ps.CheckEcho(ps[1].SubmitEcho(args), args)
		a := ps[2].Request(http.StatusOK, http.MethodPost, "/task?wait=35s",
			`{"type":"test.main.echo","args":`+args+`}`, "Idempotency-Key", "five megabytes")
		if !bytes.Contains(a.Body, []byte(`"args":`+args)) ||
			a.Header.Get("Content-Length") != fmt.Sprint(len(a.Body)) {
			t.Errorf("the response has %d bytes, Content-Length is %s, want the arguments in it", len(a.Body),
				a.Header.Get("Content-Length"))
		}
		for _, p := range ps {
			p.WaitBlob(args, 30*time.Second)
		}
	})
	t.Run("around the size limit of the log", func(t *testing.T) {
		ps.ReportTo(t)
		const around = len(`{"value":}`)
		for i, tt := range []struct {
			args                 int
			argsBlob, resultBlob bool
		}{{maxInline, false, false}, {maxInline + 1, true, false}, {maxInline + around, true,
			false}, {maxInline + around + 1, true, true}} {
			args := harness.EchoArgs(uint64(10+i), tt.args)
			ps[:2].CheckEcho(ps[i%3].SubmitEcho(args), args)
			result := strings.TrimSuffix(strings.TrimPrefix(args, `{"value":`), `}`)
			for text, want := range map[string]bool{args: tt.argsBlob, result: tt.resultBlob} {
				there := false
				for _, p := range ps {
					_, err := os.Stat(p.BlobFile(text))
					there = there || err == nil
				}
				if there != want {
					t.Errorf("%d bytes are stored as a blob: %v, want %v", len(text), there, want)
				}
			}
		}
	})
	t.Run("a flipped byte", func(t *testing.T) {
		ps.ReportTo(t)
		args := harness.EchoArgs(20, 3<<20)
		id := ps[0].SubmitEcho(args)
		ps.CheckEcho(id, args)
		ps[2].WaitBlob(args, 30*time.Second)
		file := ps[2].BlobFile(args)
		damaged := []byte(args)
		damaged[1<<20] ^= 4
		if err := os.WriteFile(file, damaged, 0o600); err != nil {
			t.Fatal(err)
		}
		ps[2:].CheckEcho(id, args)
		ps[2].WaitBlob(args, 30*time.Second)
		for _, p := range ps {
			if err := os.Remove(p.BlobFile(args)); err != nil {
				t.Fatal(err)
			}
		}
		a := ps[1].Request(http.StatusServiceUnavailable, http.MethodGet, "/task/"+id, "")
		if a.Code() != fsm.ErrNoBlob.Code() || a.Header.Get("Retry-After") == "" {
			t.Errorf("a blob that no node has: got %v", a)
		}
	})
	t.Run("too large", func(t *testing.T) {
		ps.ReportTo(t)
		a := ps[0].Request(http.StatusRequestEntityTooLarge, http.MethodPost, "/task",
			`{"type":"test.main.echo","args":`+harness.EchoArgs(30, 6<<20+1)+`}`)
		if a.Code() != "too_large" || !bytes.Contains(a.Body, []byte("the limit is 6291456")) {
			t.Errorf("args above the limit: %v", a)
		}
		task := ps[0].WaitFinished(ps[0].SubmitEcho(harness.EchoArgs(31, 6<<20)), time.Minute)
		if task.Status != "FAILURE" || !strings.Contains(string(task.Raw[len(task.Raw)-2000:]),
			"the result is larger than 5242880 bytes (--max-result)") {
			t.Errorf("a result above the limit: %s", task.Status)
		}
		one := `{"type":"test.main.echo","args":` + harness.EchoArgs(32, maxInline) + `},`
		a = ps[0].Request(http.StatusRequestEntityTooLarge, http.MethodPost, "/tasks/batch",
			`{"tasks":[`+strings.TrimSuffix(strings.Repeat(one, 400), ",")+`]}`)
		if a.Code() != "too_large" || !bytes.Contains(a.Body, []byte("the limit is 24 MiB: send it in parts")) {
			t.Errorf("a batch that is too large for the log: %v", a)
		}
	})
	t.Run("a batch of large and small tasks", func(t *testing.T) {
		ps.ReportTo(t)
		var tasks, all []string
		for i := range 24 {
			all = append(all, harness.EchoArgs(uint64(40+i), 100+i%2*(1<<20)))
			tasks = append(tasks, `{"type":"test.main.echo","args":`+all[i]+`}`)
		}
		var queued struct{ IDs []string }
		a := ps[1].Request(http.StatusOK, http.MethodPost, "/tasks/batch", `{"tasks":[`+strings.Join(tasks, ",")+`]}`,
			"Idempotency-Key", "large and small")
		if err := json.Unmarshal(a.Body, &queued); err != nil || len(queued.IDs) != len(all) {
			t.Fatalf("%d ids of %d tasks, %v", len(queued.IDs), len(all), err)
		}
		for i, id := range queued.IDs {
			ps[2:].CheckEcho(id, all[i])
		}
	})
	t.Run("a Python task", func(t *testing.T) {
		harness.NeedPython(t)
		ps.ReportTo(t)
		ps[0].CLI("pack", "install", filepath.Join("..", "testdata", "packs", "modern"))
		ps.WaitPackReady("modern", 3)
		note := harness.LargeText(50, 4<<20)
		want := `{"x":2.0,"y":0.0,"unit":"m","note":` + note + `}`
		if task := ps[1].RunTask("modern.main.scale",
			`{"point":{"x":1},"note":`+note+`}`); string(task.Result) != want {
			t.Errorf("it ended as %s with %d bytes, want %d", task.Status, len(task.Result), len(want))
		}
	})
}

// TestLargeValuesSurviveKills kills the node that accepted large arguments as soon as it has
// answered, and later all nodes. The tasks still run with the arguments that were sent, and their
// results stay.
func TestLargeValuesSurviveKills(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	rounds := 3
	for round := range rounds {
		p := ps[round]
		args := harness.EchoArgs(uint64(round), 2<<20)
		id := p.SubmitEcho(args)
		p.Kill()
		ps.Running().CheckEcho(id, args)
		p.Start()
		ps.WaitReady()
		ps.Leader()
		harness.Cluster{p}.CheckEcho(id, args)
	}
	delayed, args := "", harness.EchoArgs(9, 1<<20)
	harness.Eventually(t, 10*time.Second, "a delayed task is queued", func() error {
		a, err := ps[1].Send(http.MethodPost, "/task", `{"type":"test.main.echo","delay":3,"args":`+args+`}`)
		if err == nil && a.Status != http.StatusOK {
			err = fmt.Errorf("%v", a)
		}
		delayed = harness.StringField(a.Body, "id")
		return err
	})
	for _, p := range ps {
		p.Kill()
	}
	for _, p := range ps {
		p.Start()
	}
	ps.WaitReady()
	ps.CheckEcho(delayed, args)
}

// TestLargeValuesReachNewNodes checks that new voters get every blob that a task refers to,
// including those of tasks that are in a snapshot and no longer in the log.
func TestLargeValuesReachNewNodes(t *testing.T) {
	harness.SkipIfShort(t)
	ps := harness.StartCluster(t, 3)
	var all, ids []string
	for i := range 6 {
		all = append(all, harness.EchoArgs(uint64(i), 300<<10))
		ids = append(ids, ps[i%3].SubmitEcho(all[i]))
	}
	for i, id := range ids {
		ps.CheckEcho(id, all[i])
	}
	later := harness.Cluster{harness.NewProcess(t, "n4", ps.JoinFlags()...),
		harness.NewProcess(t, "n5", ps.JoinFlags()...)}
	for _, p := range later {
		p.Start()
	}
	later.WaitReady()
	for _, p := range later {
		for _, args := range all {
			p.WaitBlob(args, 30*time.Second)
			p.WaitBlob(strings.TrimSuffix(strings.TrimPrefix(args, `{"value":`), `}`), 30*time.Second)
		}
	}
	ps[0].Kill()
	ps[1].Kill()
	append(later, ps[2]).Leader()
	for i, id := range ids {
		later.CheckEcho(id, all[i])
	}
}
