package sim

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/history"
)

// numbered returns a request for task n of package history. With the id "", the node generates one.
func numbered(id string, n int) string {
	if id != "" {
		id = fmt.Sprintf(`"id":%q,`, id)
	}
	return fmt.Sprintf(`{%s"type":"chaos.main.work","args":{"n":%d},"tags":["task-%[2]d"]}`, id, n)
}

// finished runs task n, lets all nodes apply its end, and returns its id.
func (l laggard) finished(id string, n int) string {
	id = stringField(l.do(l.leader, http.MethodPost, "/task?wait=60s", numbered(id, n)), "id")
	l.catchUp()
	return id
}

// expect checks the status of a GET, and that it does not hang.
func (l laggard) expect(what string, m *machine, path string, want int) {
	l.t.Helper()
	began := time.Now()
	a := m.send(l.t.Context(), http.MethodGet, path, "", l.token)
	if took := time.Since(began); a.Code != want || took > 5*time.Second {
		l.t.Errorf("%s: GET %s: got %d %s after %s, want %d within 5s", what, path, a.Code, a.Body, took, want)
	}
}

// TestReusedIDOnSlowNode checks that no read at a node which is behind gives the result of a deleted task for a new one.
func TestReusedIDOnSlowNode(t *testing.T) {
	withLaggard(t, func(l laggard) {
		for i, c := range []struct {
			chosen bool
			writer *machine
		}{{true, l.slow}, {false, l.slow}, {true, l.leader}} {
			for j, read := range []string{
				"GET /task/ID", "GET /task/ID?wait=60s", "POST /tasks/wait", "POST /tasks/wait?missing=wait",
				"POST /task?wait=60s", "GET /task?limit=1",
			} {
				if c.writer == l.leader && read == "GET /task?limit=1" {
					continue // a list waits only half a second for the writes of other nodes
				}
				id, old := "", 1000*(i+1)+10*j
				if c.chosen {
					id = fmt.Sprint("order-", old)
				}
				id = l.finished(id, old)
				l.do(c.writer, http.MethodDelete, "/task/"+id, "")
				l.do(c.writer, http.MethodPost, "/task", numbered(id, old+1))
				method, path, _ := strings.Cut(strings.Replace(read, "ID", id, 1), " ")
				body := ""
				if strings.HasPrefix(path, "/tasks/wait") {
					body = fmt.Sprintf(`{"ids":[%q]}`, id)
				} else if method == http.MethodPost {
					body = numbered(id, old+1)
				}
				if got := l.do(l.slow, method, path, body); !bytes.Contains(got, fmt.Appendf(nil, `"task-%d"`, old+1)) {
					l.t.Errorf("%s after writes at %s: got %s, want task %d", read, c.writer.name, got, old+1)
				}
			}
		}
	})
}

// TestCommonRequestsDoNotWait checks that a submit does not wait for the follower's disk, and that the follower then
// reads finished tasks with generated ids by itself. Each call to the leader would take virtual time.
func TestCommonRequestsDoNotWait(t *testing.T) {
	withLaggard(t, func(l laggard) {
		id := l.finished("", 1)
		began := time.Now()
		l.do(l.slow, http.MethodPost, "/task", numbered("", 2))
		if took := time.Since(began); took > time.Second {
			l.t.Errorf("the submit took %s, want less than a write to the slow disk", took)
		}
		began = time.Now()
		l.do(l.slow, http.MethodGet, "/task/"+id, "")
		l.do(l.slow, http.MethodGet, "/task/"+id+"?wait=10s", "")
		if took := time.Since(began); took > 0 {
			l.t.Errorf("the reads took %s, want no time", took)
		}
	})
}

// TestCutOffAfterWrite checks what a node answers that loses the leader before it has applied its own write.
func TestCutOffAfterWrite(t *testing.T) {
	withLaggard(t, func(l laggard) {
		generated, chosen := "/task/"+l.finished("", 1), "/task/"+l.finished("one", 2)
		waiting := "/task/" + stringField(l.do(l.leader, http.MethodPost, "/task",
			`{"type":"chaos.main.work","args":{"n":3},"delay":3600}`), "id")
		network := l.slow.w.net
		cutOffAfter := func(path, body string) {
			network.HealAll()
			l.catchUp()
			l.do(l.slow, http.MethodPost, path, body)
			network.Isolate(l.slow.ip)
		}

		cutOffAfter("/task", numbered("", 4))
		l.expect("after a submit", l.slow, "/task?limit=5", http.StatusServiceUnavailable)
		l.expect("after a submit", l.slow, "/task?limit=5&consistency=stale", http.StatusOK)
		for _, path := range []string{generated, chosen, chosen + "?wait=10ms", chosen + "/logs"} {
			l.expect("after a submit", l.slow, path, http.StatusOK)
		}

		if a := l.slow.send(l.t.Context(), http.MethodGet, chosen, "", l.token); a.Header().Get("Pytasks-Stale") != "true" {
			l.t.Errorf("cut off: got the headers %v, want Pytasks-Stale", a.Header())
		}

		cutOffAfter(waiting+"/cancel", "")
		l.expect("after a cancel", l.slow, waiting, http.StatusServiceUnavailable)
		l.expect("after a cancel", l.slow, waiting+"?consistency=stale", http.StatusOK)

		l.slow.kill()
		l.slow.setDisk(func(d *disk) { d.latency = 0 })
		for l.slow.start(); l.slow.node() == nil; {
			time.Sleep(10 * time.Millisecond)
		}
		l.token = "" // to check one, the node would catch up
		l.expect("after a restart", l.slow, waiting, http.StatusServiceUnavailable)
		l.expect("after a restart", l.slow, "/task?limit=5", http.StatusServiceUnavailable)
		network.HealAll()
		if got := stringField(l.do(l.slow, http.MethodGet, waiting, ""), "status"); got != "REVOKED" {
			l.t.Errorf("connected: got %s, want REVOKED", got)
		}
	})
}

// TestLightNodeAfterWrite checks that the writes of a light node count at the voter that answers its reads.
func TestLightNodeAfterWrite(t *testing.T) {
	withLaggard(t, func(l laggard) {
		w := l.slow.w
		light := w.addTemporary()
		light.start()
		w.waitHealthy(startTimeout)
		path := "/task/" + l.finished("", 1)
		w.net.Partition([]string{l.slow.ip}, []string{l.leader.ip})
		l.do(light, http.MethodDelete, path, "")
		w.net.Isolate(light.ip)
		w.net.Isolate(l.slow.ip)
		w.net.Heal(light.ip, l.slow.ip)
		w.net.Heal(l.slow.ip, light.ip)
		l.catchUp()
		l.expect("the voter is behind", l.slow, path, http.StatusOK)
		for range 10 { // it may try any voter first
			if a := light.send(l.t.Context(), http.MethodGet, path, "", l.token); a.Code != http.StatusServiceUnavailable {
				l.t.Errorf("got %d %s, want 503", a.Code, a.Body)
			}
		}
		w.net.HealAll()
		w.waitHealthy(startTimeout)
		l.expect("connected", light, path, http.StatusNotFound)
	})
}

// TestChainsWithoutFaults checks that no node shows a deleted task while all of them reach the leader.
func TestChainsWithoutFaults(t *testing.T) {
	var w *world
	simulate(t, 3, func(t *testing.T, in *world) {
		w = in
		w.waitLevel()
		load, hangUp := w.newWorkload(history.Config{Writers: 1, Readers: 1, Rate: 2, Duration: time.Minute})
		defer hangUp()
		load.Run(t.Context())
		if err := load.WaitFinal(t.Context()); err != nil {
			t.Error(err)
		}
	})
	// Check refuses a run without faults.
	r := history.Check(w.history.History(), w.journal.Entries(), history.Options{Faults: 1, Connected: true})
	if len(r.Violations) > 0 || r.Ops[history.Delete][history.OK] < 20 {
		t.Errorf("got %v, want at least 20 deletes and no violations", r)
	}
}
