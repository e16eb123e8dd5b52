package tasks

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// TestReusedID deletes a task, and submits its id with other arguments. No answer shows the deleted task, whether the
// requests go to one follower or to three nodes, as behind a load balancer.
func TestReusedID(t *testing.T) {
	t.Parallel()
	ps := harness.StartCluster(t, 3)
	leader := ps.Leader()
	reader, other := ps.Without(leader)[0], ps.Without(leader)[1]
	for n := range 24 {
		deleter, submitter, option := reader, reader, ""
		if n%2 == 1 {
			deleter, submitter = other, leader
		}
		if n%4 < 2 {
			option = fmt.Sprintf(`,"id":"order-%d"`, n)
		}
		first := reader.Request(http.StatusOK, "POST", "/task?wait=30s", `{"type":"test.main.add","args":{"x":1,"y":2}`+option+`}`)
		id := harness.StringField(first.Body, "id")
		reader.Request(http.StatusOK, "GET", "/task/"+id+"?consistency=linearizable", "") // now it has the result
		deleter.Request(http.StatusOK, "DELETE", "/task/"+id, "")
		reader.Request(http.StatusNotFound, "GET", "/task/"+id, "")
		submitter.Request(http.StatusOK, "POST", "/task", `{"type":"test.main.add","args":{"x":40,"y":2},"id":"`+id+`"}`)
		for _, a := range []harness.Response{
			reader.Request(http.StatusOK, "GET", "/task/"+id+"?wait=30s", ""),
			reader.Request(http.StatusOK, "POST", "/tasks/wait", `{"ids":["`+id+`"]}`),
		} {
			if !strings.Contains(string(a.Body), `"result":42`) {
				t.Fatalf("round %d: got %v, want the result 42", n, a)
			}
		}
	}
}
