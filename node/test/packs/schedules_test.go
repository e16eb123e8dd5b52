package packs

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestSchedules has a schedule that starts a workflow every second, and kills the leader three times. No
// second may be missed or repeated. Meanwhile, a schedule that a pack declares in its code must change
// with each release of the pack.
func TestSchedules(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	type schedule struct {
		Cron     string
		NextRuns []time.Time              `json:"next_runs"`
		LastRuns []struct{ At time.Time } `json:"last_runs"`
	}
	change := func(path, body string) (s schedule) {
		t.Helper()
		a, err := ps[0].SendPatiently(http.MethodPost, path, body)
		if err == nil && a.Status != http.StatusOK {
			err = fmt.Errorf("got %v", a)
		}
		if err == nil {
			err = json.Unmarshal(a.Body, &s)
		}
		if err != nil {
			t.Fatalf("%s: %v", path, err)
		}
		return s
	}
	first := change("/schedules", `{"name":"often","cron":"@every 1s","workflow":{"name":"often","steps":[`+
		`{"name":"sum","type":"test.main.add","args":{"x":1,"y":2}}]}}`).NextRuns[0]

	install := func(cron string) {
		t.Helper()
		dir := filepath.Join(t.TempDir(), "shop")
		code := fmt.Sprintf("from pytasks import task\n\n\n@task(schedule=%q)\ndef sync():\n    pass\n", cron)
		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, "main.py"), []byte(code), 0o600); err != nil {
			t.Fatal(err)
		}
		ps[0].CLI("pack", "install", dir)
	}
	for _, step := range []struct {
		change func()
		want   string // the times of the pack's schedule afterwards, "" if there must be none
	}{
		{func() { install("@every 1h") }, "@every 1h"},
		{func() { install("@every 2h") }, "@every 2h"},
		{func() { ps[0].CLI("pack", "rollback", "shop") }, "@every 1h"},
		{func() { ps[0].CLI("pack", "rm", "shop") }, ""},
	} {
		step.change()
		if leader := ps.Leader(); step.want != "" {
			leader.Kill()
			leader.Start()
			ps.WaitReady()
		}
		harness.Eventually(t, time.Minute, "the pack's schedule follows", func() error {
			var s schedule
			a, err := ps[1].Send(http.MethodGet, "/schedules/shop.main.sync", "")
			if err == nil && a.Status == http.StatusOK {
				err = json.Unmarshal(a.Body, &s)
			}
			if err == nil && s.Cron != step.want {
				err = fmt.Errorf("it has the times %q, want %q", s.Cron, step.want)
			}
			return err
		})
	}

	last := change("/schedules/often/pause", "").LastRuns[0].At
	want := int(last.Sub(first)/time.Second) + 1
	harness.Eventually(t, time.Minute, "each second has started a workflow", func() error {
		var list struct{ Workflows []struct{ ID string } }
		if err := ps[2].GetJSON("/workflows?name=often&status=SUCCESS&limit=1000", &list); err != nil {
			return err
		}
		if len(list.Workflows) != want {
			return fmt.Errorf("%d workflows have succeeded, want %d, from %s to %s", len(list.Workflows), want, first, last)
		}
		return nil
	})
}
