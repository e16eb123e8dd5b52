package workflows

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
)

// TestParts runs a step with more parts than may be unfinished at a time, while the leader keeps
// changing. Each part must run once.
func TestParts(t *testing.T) {
	const total, ahead = 5000, 1500
	var c *cluster
	ran, most := map[string]int{}, 0
	c = newCluster(t, func(task *fsm.Task) (string, error) {
		if task.Step.Part == 0 {
			return list(total), nil
		}
		ran[string(task.Args)]++
		step, err := c.state.TaskByKey(fsm.Key(task.Step.Workflow).At(2))
		if err != nil {
			t.Errorf("read the step: %v", err)
		}
		unfinished, _ := c.state.PartCounts(step)
		if most = max(most, unfinished); len(ran)%1000 == 0 {
			c.stop()
			c.lead()
		}
		return string(task.Args), nil
	})
	c.maxAhead = ahead
	w := c.finish(c.start(step{name: "items"}, step{name: "map", after: []uint32{0}, each: `{"$from":"items"}`, args: `{"x":{"$item":""}}`}))
	if got := c.describe(w); got != "items, map" {
		t.Errorf("the steps are %s", got)
	}
	if most > ahead || most < ahead/2 {
		t.Errorf("%d parts were unfinished at a time, want about %d", most, ahead)
	}
	for args, times := range ran {
		if times != 1 {
			t.Errorf("the part with the args %s ran %d times", args, times)
		}
	}
	if len(ran) != total {
		t.Errorf("%d parts ran, want %d", len(ran), total)
	}
	if got := c.value(w, "map"); !strings.HasPrefix(got, `[{"x":0},{"x":1},`) || strings.Count(got, "x") != total {
		t.Errorf("the result of the step is %.100s...", got)
	}
}

// list returns the JSON list [0, 1, ..., n-1].
func list(n int) string {
	var b bytes.Buffer
	for i := range n {
		fmt.Fprintf(&b, ",%d", i)
	}
	return "[" + strings.TrimPrefix(b.String(), ",") + "]"
}

func TestNoParts(t *testing.T) {
	c := newCluster(t, func(task *fsm.Task) (string, error) { return string(task.Args), nil })
	w := c.finish(c.start(step{name: "map", each: "[]"}, step{name: "join", after: []uint32{0}, args: `{"all":{"$from":"map"}}`}))
	if got := c.describe(w) + " " + c.value(w, "map"); got != "map, join []" {
		t.Errorf("the workflow is %s", got)
	}
}

// TestFailedParts: a step may fail as a whole although some of its parts have results. Running it again runs only the
// parts that failed.
func TestFailedParts(t *testing.T) {
	ran, fails := []string{}, true
	c := newCluster(t, func(task *fsm.Task) (string, error) {
		if ran = append(ran, string(task.Args)); fails && string(task.Args) == `{"x":2}` {
			return "", errors.New("no")
		}
		return "1", nil
	})
	key := c.start(step{name: "map", each: "[1,2,3]", args: `{"x":{"$item":""}}`, optional: true}, step{name: "join", after: []uint32{0}})
	w := c.finish(key)
	if got := c.describe(w) + " " + c.value(w, "map"); got != "map FAILURE, join [1,null,1]" {
		t.Errorf("the workflow is %s", got)
	}
	ran, fails = nil, false
	again := fsm.NewKeyRange(time.Now())
	one, two := again.At(1), again.At(2)
	c.apply(&fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
		Key: key[:], Steps: []*fsm.RerunStep{{Step: 0, Key: one[:], OnlyFailed: true}, {Step: 1, Key: two[:]}},
	}}})
	w = c.finish(key)
	if got := c.describe(w) + " " + c.value(w, "map"); got != "map, join [1,1,1]" || strings.Join(ran, " ") != `{"x":2} {}` {
		t.Errorf("after running %q again, the workflow is %s", ran, got)
	}
}

// TestLargeItems: arguments that are too large for the log become blobs, and files go with their item.
func TestLargeItems(t *testing.T) {
	large := `"` + strings.Repeat("x", maxInline) + `"`
	file := &fsm.File{Blob: &fsm.Blob{Digest: bytes.Repeat([]byte{0xab}, 32), Size: 5}, Name: "f"}
	parts := map[uint32]*fsm.Task{}
	c := newCluster(t, func(task *fsm.Task) (string, error) {
		if task.Type == "p.items" {
			return `[` + large + `, {"$file":"` + strings.Repeat("ab", 32) + `"}]`, nil
		}
		parts[task.Step.Part] = task
		return "1", nil
	})
	c.files = []*fsm.File{file}
	c.finish(c.start(step{name: "items"}, step{name: "map", after: []uint32{0}, each: `{"$from":"items"}`, args: `{"x":{"$item":""}}`}))
	if b := parts[1].GetArgsBlob(); b == nil || string(c.blobs[string(b.Digest)]) != `{"x":`+large+`}` || len(parts[1].Args) > 0 {
		t.Errorf("the args of the first part are %.20s and the blob %v", parts[1].GetArgs(), b)
	}
	if files := parts[2].GetFiles(); len(parts[1].GetFiles()) != 0 || len(files) != 1 || files[0].Name != "f" {
		t.Errorf("the parts have the files %v and %v, want one for the second part", parts[1].GetFiles(), files)
	}
}

// TestFilesOfParts: each part has only the files in its own arguments. If each had the files of all
// others, 100,000 parts would take 15 GB.
func TestFilesOfParts(t *testing.T) {
	var files []*fsm.File
	for _, name := range []string{"aa", "bb", "cc"} {
		digest := bytes.Repeat([]byte{name[0]<<4 | name[0]&0xf}, 32)
		files = append(files, &fsm.File{Blob: &fsm.Blob{Digest: digest, Size: 5}, Name: name})
	}
	ref := func(i int) string { return fmt.Sprintf(`{"$file":"%x"}`, files[i].Blob.Digest) }
	got := map[uint32]string{}
	c := newCluster(t, func(task *fsm.Task) (string, error) {
		for _, f := range task.Files {
			got[task.Step.Part] += f.Name
		}
		return "1", nil
	})
	c.finish(c.start(step{name: "map", each: "[" + ref(0) + "," + ref(1) + "]", args: `{"x":{"$item":""},"y":` + ref(2) + `}`, files: files}))
	if got[1] != "aacc" || got[2] != "bbcc" {
		t.Errorf("the parts have the files %v, want aacc and bbcc", got)
	}
}

// TestRepeatedItem: short arguments can repeat a large item many times. The leader must not run out of
// memory.
func TestRepeatedItem(t *testing.T) {
	c := newCluster(t, func(*fsm.Task) (string, error) { return `["` + strings.Repeat("x", smallInput) + `"]`, nil })
	args := `{"x":[` + strings.TrimSuffix(strings.Repeat(`{"$item":""},`, 65), ",") + `]}`
	w := c.finish(c.start(step{name: "items"}, step{name: "map", after: []uint32{0}, each: `{"$from":"items"}`, args: args}))
	got := c.task(w, "map").GetError().GetMessage()
	if want := "the item at index 0: the arguments are too large"; got != want {
		t.Errorf("the step has the error %q, want %q", got, want)
	}
}

// TestCancelUnreadable: the driver remembers why a step cannot start. It must forget that when the
// workflow is cancelled.
func TestCancelUnreadable(t *testing.T) {
	c := newCluster(t, func(task *fsm.Task) (string, error) { return "", nil })
	c.loadErr = fsm.ErrNoBlob
	c.resultBlob = &fsm.Blob{Digest: make([]byte, 32), Size: 3}
	key := c.start(step{name: "items"}, step{name: "map", after: []uint32{0}, each: `{"$from":"items"}`})
	c.runTask(<-c.pending)
	<-c.loads
	<-c.loads // the first failure is noted
	c.apply(&fsm.Command{Kind: &fsm.Command_WorkflowCancel{WorkflowCancel: &fsm.WorkflowCancel{Key: key[:]}}})
	c.stop()
	if err := c.driver.start(t.Context(), key, 1); err != nil || len(c.driver.problems) > 0 {
		t.Errorf("after the workflow was cancelled, the driver has the problems %v, %v", c.driver.problems, err)
	}
}

// TestUnreadableResult: if no node can provide a result at the moment, the step that needs it waits.
func TestUnreadableResult(t *testing.T) {
	c := newCluster(t, func(task *fsm.Task) (string, error) { return "[1]", nil })
	c.loadErr = fsm.ErrNoBlob
	c.blobs["0123456789abcdef0123456789abcdef"] = []byte("[1]")
	c.resultBlob = &fsm.Blob{Digest: []byte("0123456789abcdef0123456789abcdef"), Size: 3}
	key := c.start(step{name: "items"}, step{name: "map", after: []uint32{0}, each: `{"$from":"items"}`})
	c.runTask(<-c.pending)
	<-c.loads
	<-c.loads // the driver tries again
	step, err := c.state.TaskByKey(key.At(2))
	if err != nil {
		t.Fatalf("%v", err)
	}
	if why := c.driver.WhyWaits(step); !strings.Contains(why, "cannot start yet: read the result of step items: ") {
		t.Errorf("the step waits because it %s", why)
	}
	c.mu.Lock()
	c.loadErr = nil
	c.mu.Unlock()
	if got := c.describe(c.finish(key)); got != "items, map" {
		t.Errorf("the workflow is %s", got)
	}
}

// TestRerunAfterPurge: a purge can come between the API's check and the rerun. The step must fail then, instead of
// repeating a part that has succeeded.
func TestRerunAfterPurge(t *testing.T) {
	runs := map[string]int{}
	c := newCluster(t, func(t *fsm.Task) (string, error) {
		if runs[string(t.Args)]++; string(t.Args) == `{"n":3}` {
			return "", errors.New("no")
		}
		return "1", nil
	})
	key := c.start(step{name: "a", each: "[1,2,3]", args: `{"n":{"$item":""}}`})
	c.finish(key)
	c.apply(&fsm.Command{Kind: &fsm.Command_Purge{Purge: &fsm.Purge{Limit: 1}}})
	again := fsm.NewKeyRange(time.Now()).At(1)
	c.apply(&fsm.Command{Kind: &fsm.Command_WorkflowRerun{WorkflowRerun: &fsm.WorkflowRerun{
		Key: key[:], Steps: []*fsm.RerunStep{{Key: again[:], OnlyFailed: true}},
	}}})
	a := c.task(c.finish(key), "a")
	if a.Status != fsm.Status_FAILURE || !strings.Contains(a.Error.Message, "no longer kept") || runs[`{"n":1}`] != 1 {
		t.Errorf("the step ended as %v after the runs %v", a, runs)
	}
}
