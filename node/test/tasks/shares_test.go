package tasks

import (
	"errors"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

// TestUsersShareLimits lets one user reach the limits for the queue, for finished tasks and for uploads
// through a follower. Another user keeps their result, and can still work.
func TestUsersShareLimits(t *testing.T) {
	ps := harness.StartCluster(t, 3, "--max-queued", "20", "--max-finished", "10", "--max-user-upload-bytes", "1MiB")
	p := ps.Without(ps.Leader())[0]
	admin := harness.Bearer(p.Login("admin", ps.AdminPassword()))
	user := func(name string) []string {
		p.Request(200, "POST", "/users", `{"name":"`+name+`","password":"long enough","allowed_tasks":["test.*"]}`, admin...)
		return harness.Bearer(p.Login(name, "long enough"))
	}
	ann, bob := user("ann"), user("bob")
	const add = `{"type":"test.main.add","args":{"x":1,"y":2}}`
	run := func(as []string) string {
		return "/task/" + harness.StringField(p.Request(200, "POST", "/task?wait=30s", add, as...).Body, "id")
	}
	refused := func(status int, code, limit, path, body string) {
		t.Helper()
		a, err := p.SendPatiently("POST", path, body, bob...)
		if err != nil || a.Status != status || a.Code() != code || !strings.Contains(string(a.Body), limit) {
			t.Errorf("POST %s: got %v, %v; want %d %s because of %s", path, a, err, status, code, limit)
		}
	}

	anns, bobs := run(ann), run(bob)
	for range 15 {
		run(bob)
	}
	harness.Eventually(t, 30*time.Second, "bob's oldest result is deleted", func() error {
		a, err := p.Send("GET", bobs, "", bob...)
		if err == nil && a.Status != 404 {
			err = errors.New(a.String())
		}
		return err
	})
	p.Request(200, "GET", anns, "", ann...)

	batch := func(n int) string {
		return `{"tasks":[` + strings.Join(harness.Repeat(`{"type":"test.main.add","args":{"x":1,"y":2},"delay":3600}`, n), ",") + `]}`
	}
	refused(413, "too_large", "--max-queued", "/tasks/batch", batch(21))
	p.Request(200, "POST", "/tasks/batch", batch(20), bob...)
	refused(429, "queue_full", "--max-queued", "/task", add)
	run(ann)

	p.Request(200, "POST", "/files", strings.Repeat("a", 1<<20), bob...)
	p.Request(200, "GET", "/tasks/count?consistency=linearizable", "", bob...) // the quota counts what this node has applied
	refused(413, "upload_quota", "--max-user-upload-bytes", "/files", "one more")
	p.Request(200, "POST", "/files", "one more", ann...)
}
