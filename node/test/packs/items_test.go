package packs

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestItemsOfKilledNode: clients of the other nodes follow a generator while its node is killed. They
// get the items of the first attempt, learn that the task starts again, and get all items.
func TestItemsOfKilledNode(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	ps := harness.StartCluster(t, 3, "--cpus", "2")
	ps.WaitAllRunTasks()
	dir := filepath.Join(t.TempDir(), "rows")
	code := `
import time
from pytasks import current, task

@task
def read():
    for n in range(3):
        yield [current().attempt, n]
        while n == 1 and current().attempt == 1:
            time.sleep(0.1)
`
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "main.py"), []byte(code), 0o644); err != nil {
		t.Fatal(err)
	}
	ps[0].CLI("pack", "install", dir)
	ps.WaitPackReady("rows", 3)

	id := ps[1].Submit(`{"type":"rows.main.read","args":{}}`)
	runs := ps[1].WaitStarted(id).Node
	var others []*bufio.Scanner
	for _, p := range ps {
		if p.Name == runs {
			continue
		}
		resp, err := http.Get(p.URL + "/task/" + id + "/items?follow=1")
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		others = append(others, bufio.NewScanner(resp.Body))
	}
	next := func(lines *bufio.Scanner) string {
		for lines.Scan() {
			if lines.Text() != "" {
				return lines.Text()
			}
		}
		return fmt.Sprint("the end: ", lines.Err())
	}
	for _, lines := range others {
		if got := next(lines) + next(lines); got != `{"item":[1,0]}{"item":[1,1]}` {
			t.Fatalf("while it runs: got %s", got)
		}
	}
	for _, p := range ps {
		if p.Name == runs {
			p.Kill()
		}
	}
	want := `{"attempt":2} {"item":[2,0]} {"item":[2,1]} {"item":[2,2]} {"status":"SUCCESS"}`
	for _, lines := range others {
		var got []string
		for range 5 {
			got = append(got, next(lines))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("after its node was killed: got %v, want %s", got, want)
		}
	}
	if task := ps.Running()[0].WaitSucceeded(id, time.Minute); string(task.Result) != "[[2,0],[2,1],[2,2]]" {
		t.Errorf("the result is %s", task.Result)
	}
}
