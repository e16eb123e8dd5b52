package light

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"pytasks/cluster/secret"
	"pytasks/node/client"
	"pytasks/node/test/harness"
)

func TestFaults(t *testing.T) {
	harness.SkipIfShort(t)
	testFaults(t, thisMachine{})
}

func testFaults(t *testing.T, at place) {
	s := startSite(t, at)
	s.run(t, "leader killed", func(t *testing.T) { s.loseLeader(t, (*harness.Process).Kill) })
	s.run(t, "leader stopped", func(t *testing.T) { s.loseLeader(t, (*harness.Process).Stop) })
	s.run(t, "idle tunnel", s.idleTunnel)
	s.run(t, "light node stopped", s.stopLight)
	s.run(t, "new secret", s.rotateSecret)
	s.run(t, "label, drain and remove", s.manage)
	s.run(t, "stale reads", s.staleReads)
	s.run(t, "no majority", s.loseMajority)
}

// startWaiting sends POST /workflows?wait= with a step of demo.main.gated, and returns when that runs.
func startWaiting(p *harness.Process, args string) (task string, answer <-chan harness.Response) {
	t, answers := p.T, make(chan harness.Response, 1)
	go func() {
		a, err := p.Send("POST", "/workflows?wait=5m", `{"steps":[{"name":"s","lost_after":"5m",`+gated(args)[1:]+`]}`)
		if err != nil {
			a.Body = []byte(err.Error())
		}
		answers <- a
	}()
	harness.Eventually(t, time.Minute, "the step runs", func() error {
		var page struct{ Items []client.Task }
		if err := p.GetJSON("/task?status=started&type=demo.main.gated", &page); err != nil || len(page.Items) != 1 {
			return fmt.Errorf("got %d tasks, %v", len(page.Items), err)
		}
		task = page.Items[0].ID
		return nil
	})
	return task, answers
}

const pythonReader = `
import sys
from concurrent.futures import ThreadPoolExecutor
from pytasks import cluster

task = cluster.task(sys.argv[1])
log, items, events = task.logs(follow=True), iter(task.items()), iter(cluster.events(since="1h"))
result = ThreadPoolExecutor().submit(task.result)
next(events)
print(next(log), next(items))
print(list(log), list(items), result.result())
next(e for e in events if task.id in repr(e) and "SUCCESS" in repr(e))
`

// loseLeader ends the leader while clients that know only a light node follow a task.
func (s *site) loseLeader(t *testing.T, end func(*harness.Process)) {
	args, open := s.gate(t)
	id, waiting := startWaiting(s.a, args)
	python, waitPython := startPython(s.a, pythonReader, id)
	api, err := client.New(client.Options{Addrs: []string{s.a.URL}, Token: s.a.Token})
	must(t, err)
	api.RetryFor = 3 * time.Second
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	from, to := io.Pipe()
	defer from.Close()
	readers.Go(func() { to.CloseWithError(api.Log(ctx, id, true, to)) })
	readers.Go(func() { check(t, "the stream of results", awaitResult(ctx, api, id), nil) })
	readers.Go(func() { check(t, "the events", awaitSuccessEvent(ctx, api, id), nil) })
	log := stream{t, bufio.NewReader(from)}
	log.skipTo("one")
	python.skipTo("one 1")

	s.a.Request(202, "GET", "/task/"+id+"?wait=3s", "") // from now on, the Go client gives up after a 503
	leader := s.voters.Leader()
	end(leader)
	s.voters.Leader()
	open()
	check(t, "Go's log", log.rest(), "two\n")
	check(t, "Python's output", python.rest(), "['two'] [2] [1, 2]\n")
	waitPython()
	harness.CheckContains(t, (<-waiting).String(), "200 ", `"result":[1,2]`)
	readers.Wait()
	leader.Start()
	leader.WaitReady()
}

func awaitResult(ctx context.Context, api *client.Client, id string) (err error) {
	for done := false; !done && err == nil; {
		err = api.AwaitSome(ctx, []string{id}, func(_ string, task *client.Task, err error) {
			done = err == nil && string(task.Result) == "[1,2]"
		})
	}
	return err
}

func awaitSuccessEvent(ctx context.Context, api *client.Client, id string) error {
	for reader := api.Events(url.Values{"since": {"1h"}}); ; {
		events, err := reader.Next(ctx)
		if err != nil {
			return err
		}
		for _, e := range events {
			if strings.Contains(string(e), id) && strings.Contains(string(e), "SUCCESS") {
				return nil
			}
		}
	}
}

// idleTunnel checks that the open connection of a light node does not hold up the shutdown of the leader.
func (s *site) idleTunnel(t *testing.T) {
	leader := s.voters.Leader()
	s.a.Request(200, "GET", "/task", "")
	harness.HTTPClient.CloseIdleConnections()
	before := len(leader.Log())
	leader.Stop()
	check(t, "the leader waited", strings.Contains(leader.Log()[before:], "requests were interrupted"), false)
	leader.Start()
	leader.WaitReady()
}

// stopLight checks that waits and streams end as they do when a voter shuts down.
func (s *site) stopLight(t *testing.T) {
	p := s.startLight(s.voters, "c")
	p.WaitReady()
	p.Token = s.a.Token
	args, _ := s.gate(t)
	id, waiting := startWaiting(p, args)
	events, results, log, items := streamsOf(p, p.Token, id)
	p.Stop()
	harness.CheckContains(t, (<-waiting).String(), "202 ", `"id"`)
	check(t, "the rest of the events", strings.TrimSpace(events.rest()), "")
	harness.CheckContains(t, results.rest(), "no_leader", "Send the remaining ids again")
	for _, out := range []stream{log, items} {
		_, err := io.ReadAll(out)
		check(t, "the end of an incomplete stream", err, io.ErrUnexpectedEOF)
	}
	check(t, "the node waited for its streams", strings.Contains(p.Log(), "requests were interrupted"), false)
}

func (s *site) rotateSecret(t *testing.T) {
	const body = `{"name":"COLOUR","pack":"demo","value":"red"}`
	s.b.Request(200, "POST", "/env", body)
	next := secret.New()
	cli(s.a, "secret", "rotate", "--secret-file", harness.WriteSecretFile(t, next))
	s.b.CheckResult("demo.main.colour", "{}", `"red"`)
	s.a.Stop()
	if !s.isInvited() {
		s.a.Env = []string{"PYTASKS_SECRET=" + next.Text()}
	}
	s.a.Start()
	s.a.WaitReady()
	s.a.CheckResult("demo.main.colour", "{}", `"red"`)
}

func (s *site) manage(t *testing.T) {
	cli(s.a, "node", "label", "b", "zone=eu")
	task := harness.SleepTask(0, `"where":{"zone":"eu"}`)
	check(t, "the node with the label", s.a.WaitSucceeded(s.a.Submit(task), time.Minute).Node, "b")
	cli(s.b, "node", "drain", "b")
	id := s.b.Submit(task)
	s.b.Request(202, "GET", "/task/"+id+"?wait=300ms", "")
	cli(s.b, "node", "resume", "b")
	s.b.WaitSucceeded(id, time.Minute)

	out, _ := s.a.TryCLI("node", "rm", "b", "--addr", s.a.URL)
	if !s.isInvited() { // that needs no force
		harness.CheckContains(t, out, "--force")
		cli(s.a, "node", "rm", "b", "--force")
	}
	s.b.WaitExit(time.Minute)
	harness.CheckContains(t, harness.LastLines(s.b.Log(), 5), "removed")
	harness.Eventually(t, time.Minute, "b is no member", func() error {
		if s.a.Member("b").Name != "" {
			return errors.New(cli(s.a, "node", "ls"))
		}
		return nil
	})
}

// staleReads leaves only a voter that has missed a task. The light node must not take back what it has shown.
func (s *site) staleReads(t *testing.T) {
	behind := s.voters.Without(s.voters.Leader())[0]
	behind.Kill()
	path := "/task/" + s.a.RunTask("test.main.add", `{"x":1,"y":2}`).ID + "?consistency=stale"
	s.a.Request(200, "GET", path, "")
	for _, p := range s.voters {
		p.Kill()
	}
	behind.Start()
	harness.Eventually(t, time.Minute, "the voter answers the light node", func() error {
		return s.a.GetJSON("/nodes", new(any), "Authorization", "")
	})
	s.a.Request(503, "GET", path, "", "Authorization", "")
	harness.StartAll(s.voters.Without(behind)...)
	append(s.voters.Running(), s.a).WaitReady()
	s.a.Request(200, "GET", path, "")
}

func (s *site) loseMajority(t *testing.T) {
	id := s.a.RunTask("test.main.add", `{"x":1,"y":2}`).ID
	last := s.voters.Without(s.voters.Leader())[0]
	last.Request(200, "GET", "/task/"+id+"?consistency=linearizable", "")
	for _, p := range s.voters.Without(last) {
		p.Kill()
	}
	harness.Eventually(t, time.Minute, "the light node is not ready", func() error {
		if a, err := s.a.Send("GET", "/readyz", ""); a.Status != 503 {
			return fmt.Errorf("got %v, %v", a, err)
		}
		return nil
	})
	refused := func(requests ...[3]string) {
		harness.InParallel(len(requests), func(i int) {
			a, err := s.a.Send(requests[i][0], requests[i][1], requests[i][2])
			// Until a node has seen that a connection is gone, it sends writes into it. Their outcome is unknown.
			for end := time.Now().Add(10 * time.Second); a.Code() == "unknown" && time.Now().Before(end); {
				a, err = s.a.Send(requests[i][0], requests[i][1], requests[i][2])
			}
			if a.Status != 503 || a.Code() != "no_leader" || a.Header.Get("Retry-After") == "" {
				t.Errorf("%v: got %v, %v; want no_leader", requests[i], a, err)
			}
		})
	}
	submit, change := [3]string{"POST", "/task?wait=5m", harness.SleepTask(0)}, [3]string{"DELETE", "/task/" + id}
	refused(submit, change)
	s.a.Request(200, "GET", "/task/"+id, "")
	out, _ := s.a.TryCLI("cluster", "status", "--addr", s.a.URL)
	harness.CheckContains(t, out, "no leader")

	last.Kill()
	refused([3]string{"GET", "/task/" + id + "?wait=5m"}, submit)
	if !s.isInvited() { // that checks no request itself
		a, err := s.a.Send("POST", "/task", `{"type":"test.main.add","args":{}}`)
		must(t, err)
		check(t, "the status of an invalid task", a.Status, 422)
	}

	harness.StartAll(s.voters...)
	s.a.WaitReady()
	s.a.CheckResult("demo.main.nested", `{"depth":1}`, "1")
}
