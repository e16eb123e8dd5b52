package failures

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

// TestWorkflowLosesLeaders kills two leaders while a step with 10,000 parts runs. The next step must get
// the result of each part once, in order.
func TestWorkflowLosesLeaders(t *testing.T) {
	harness.SkipIfShort(t)
	parts, slowest := 10_000, 20 // ms that the slowest part takes
	ps := harness.StartCluster(t, 3, "--cpus", "4")
	ps.WaitAllRunTasks()
	seconds := make([]string, parts)
	for i := range seconds {
		seconds[i] = fmt.Sprintf("%.6f", float64(slowest)/1000*float64(i+1)/float64(parts))
	}
	list := "[" + strings.Join(seconds, ",") + "]"
	answer := ps[0].Request(200, http.MethodPost, "/workflows", fmt.Sprintf(`{"steps":[
		{"name":"map","type":"test.main.sleep","each":%s,"args":{"seconds":{"$item":""}}},
		{"name":"join","type":"test.main.echo","args":{"value":{"$from":"map"}}}]}`, list))
	id := harness.StringField(answer.Body, "id")

	for _, share := range []int{10, 50} { // percent of the parts that have finished before the next kill
		harness.Eventually(t, time.Minute, fmt.Sprintf("%d %% of the parts have finished", share), func() error {
			var w client.Workflow
			if err := ps.Running()[0].GetJSON("/workflows/"+id+"?results=0", &w); err != nil {
				return err
			}
			if w.Steps[0].Parts == nil || 100*w.Steps[0].Parts.Finished < share*parts {
				return fmt.Errorf("the step is %s, with %+v", w.Steps[0].Status, w.Steps[0].Parts)
			}
			return nil
		})
		leader := ps.Leader()
		leader.Kill()
		leader.Start()
		leader.WaitReady()
	}

	var w client.Workflow
	harness.Eventually(t, 2*time.Minute, "the workflow has finished", func() error {
		err := ps[0].GetJSON("/workflows/"+id+"?wait=10s&results=0", &w)
		if err == nil && w.Status == "STARTED" {
			err = fmt.Errorf("its steps are %s and %s", w.Steps[0].Status, w.Steps[1].Status)
		}
		return err
	})
	if w.Status != "SUCCESS" {
		t.Fatalf("the workflow is %s, its steps are %+v and %+v", w.Status, w.Steps[0], w.Steps[1])
	}
	join, err := ps[1].Task(w.Steps[1].Task)
	if err != nil {
		t.Fatal(err)
	}
	var want, got []float64
	if err := json.Unmarshal([]byte(list), &want); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(join.Result, &got); err != nil {
		t.Fatalf("the result of the last step is %.100s: %v", join.Result, err)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("the last step got %d results, %.200v; want %d", len(got), got, len(want))
	}
}
