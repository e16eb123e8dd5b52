package failures

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

var diskTimes = flag.Int("disk.times", 2, "how many disks full of results an Executor gets")

// TestFinishedWorkMakesRoom sends several times as many bytes as the disks hold through three nodes, while another
// caller adds small tasks. Nothing is refused, and the space comes back.
func TestFinishedWorkMakesRoom(t *testing.T) {
	harness.LeaveToTestAll(t)
	harness.NeedPython(t)
	t.Parallel()
	ps := startOnDisks(t, 3, 160, "64MiB")
	token := ps[0].Login("admin", ps.AdminPassword())
	run := func(way string, mib int) string {
		cmd := exec.CommandContext(t.Context(), "python3", "-B", "bulky.py", way, fmt.Sprint(mib))
		cmd.Dir = "testdata"
		cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+ps[1].URL, "PYTASKS_TOKEN="+token,
			"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
		began := time.Now()
		done := make(chan error, 1)
		var out []byte
		go func() {
			var err error
			out, err = cmd.CombinedOutput()
			done <- err
		}()
		for {
			select {
			case err := <-done:
				if err != nil {
					t.Fatalf("%s: %v\n%s", way, err, out)
				}
				t.Logf("%d MiB as %s took %s", mib, way, time.Since(began))
				return strings.TrimSpace(string(out))
			case <-time.After(200 * time.Millisecond):
				ps[2].Request(http.StatusOK, http.MethodPost, "/task", harness.SleepTask(0))
			}
		}
	}

	run("results", *diskTimes*160)
	for _, p := range ps {
		harness.Eventually(t, time.Minute, p.Name+" has removed the results", func() error {
			if left, err := os.ReadDir(filepath.Join(p.DataDir(), "blobs")); err != nil || len(left) > 1 {
				return fmt.Errorf("got %d blobs and the error %v, want only the script", len(left), err)
			}
			return nil
		})
	}
	list := ps[0].Request(http.StatusOK, http.MethodGet, "/task?type=bulky.*&limit=1", "", harness.Bearer(token)...)
	harness.CheckContains(t, string(list.Body), `"SUCCESS"`, `"files_deleted":true`)

	run("arguments", 200)

	run("small", 100)
	list = ps[0].Request(http.StatusOK, http.MethodGet, "/task?type=bulky.*&limit=1", "", harness.Bearer(token)...)
	var page struct{ Items []struct{ ID string } }
	if err := json.Unmarshal(list.Body, &page); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, time.Minute, "only the preview of a result stays", func() error {
		task := string(ps[0].Request(http.StatusOK, http.MethodGet, "/task/"+page.Items[0].ID, "", harness.Bearer(token)...).Body)
		if len(task) > 8<<10 || !strings.Contains(task, `"value":`) {
			return fmt.Errorf("got %.1000s", task)
		}
		return nil
	})

	first := run("tasks", 160)
	gone := ps[0].Request(http.StatusNotFound, http.MethodGet, "/task/"+first, "", harness.Bearer(token)...)
	harness.CheckContains(t, string(gone.Body), "the disk", "pytasks task rm")
}
