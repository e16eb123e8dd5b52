package light

import (
	"bufio"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/test/harness"
)

func TestRequests(t *testing.T) { testRequests(t, thisMachine{}) }

func testRequests(t *testing.T, at place) {
	s := startSite(t, at)
	s.run(t, "read your writes", s.readYourWrites)
	s.run(t, "same answers", s.sameAnswers)
	s.run(t, "streams", s.streams)
	s.run(t, "files", s.files)
	s.run(t, "refused uploads", s.refusedUploads)
	s.run(t, "workflow", s.workflow)
	s.run(t, "variables", s.variables)
	s.run(t, "revoked", s.revoked)
	s.run(t, "anonymous", s.anonymous)
	s.run(t, "local token", s.localToken)
	s.run(t, "tokens of tasks", s.taskTokens)
	s.run(t, "audit", s.audit)
}

func (s *site) readYourWrites(t *testing.T) {
	for _, writer := range s.all() {
		for _, reader := range s.all() {
			if writer != s.a && reader != s.a {
				continue
			}
			tag := writer.Name + "-" + reader.Name
			id := writer.Submit(harness.SleepTask(0, `"delay":3600`, `"tags":["`+tag+`"]`))
			reader.Request(200, "GET", "/task/"+id, "")
			harness.CheckContains(t, string(reader.Request(200, "GET", "/task?tag="+tag, "").Body), id)
			status := harness.StringField(writer.Request(200, "POST", "/task/"+id+"/cancel", "").Body, "status")
			check(t, tag, harness.StringField(reader.Request(200, "GET", "/task/"+id, "").Body, "status"), status)
			if writer.Request(200, "DELETE", "/task/"+id, ""); reader == s.a || reader == s.b {
				reader.Request(404, "GET", "/task/"+id, "")
			}
		}
	}
}

func (s *site) sameAnswers(t *testing.T) {
	const failing = `{"id":"failing","type":"test.main.fail","args":{"message":"no"},"tags":["x"]}`
	const workflow = `{"steps":[{"name":"s","type":"test.main.add","args":{"x":1,"y":2}%s}]}`
	leader := s.voters.Leader()
	s.a.Request(200, "POST", "/task?wait=30s", failing)
	harness.CheckContains(t, s.a.Request(200, "POST", "/task/failing/retry?wait=30s", "").String(), "FAILURE")
	for i, c := range []struct {
		status             int
		method, path, body string
	}{
		{200, "POST", "/task?wait=30s", failing}, // has retried_as
		{200, "POST", "/task?wait=30s", harness.SleepTask(0, `"limit":{"key":"k","running":1}`, `"unknown":1`)},
		{200, "POST", "/workflows?wait=30s", fmt.Sprintf(workflow, "")},
		{202, "POST", "/workflows?wait=50ms", fmt.Sprintf(workflow, `,"where":{"at":"nowhere"}`)},
		{422, "POST", "/task", `{"type":"test.main.add","args":{"x":1}}`},
		{400, "POST", "/workflows?wait=1s", `{"steps":[{"name":"s"}]}`},
		{200, "GET", "/task/failing", ""},
		{200, "GET", "/task/failing?consistency=stale", ""},
		{200, "HEAD", "/task/failing", ""},
		{200, "GET", "/task/failing/logs?follow=1", ""},
		{404, "GET", "/task/missing/logs?follow=1", ""},
		{404, "GET", "/task/missing?wait=1s", ""},
		{200, "POST", "/tasks/wait", `{"ids":["failing"]}`},
	} {
		headers := []string{"X-Request-Id", "same", "Idempotency-Key", fmt.Sprint("same", i)}
		got := s.a.Request(c.status, c.method, c.path, c.body, headers...)
		want := leader.Request(c.status, c.method, c.path, c.body, headers...)
		for _, name := range []string{"Date", "Content-Length"} {
			got.Header.Del(name)
			want.Header.Del(name)
		}
		check(t, c.path, string(got.Body), string(want.Body))
		check(t, c.path, fmt.Sprint(got.Header), fmt.Sprint(want.Header))
	}
	const sharp = "GET /tasks/count?tag=x#y&status=nonsense HTTP/1.1\r\n"
	check(t, "a query with #", readStatus(t, sendRaw(s.a, sharp)), readStatus(t, sendRaw(leader, sharp)))
	check(t, "the node that answers", harness.StringField(s.a.Request(200, "GET", "/cluster", "").Body, "node"), "a")
}

// streamsOf opens all streams of a task of demo.main.gated, and reads what comes before the gate.
func streamsOf(p *harness.Process, token, id string) (events, results, log, items stream) {
	p.T.Helper()
	events = openStream(p, token, "GET", "/task/"+id+"/events", "")
	results = openStream(p, token, "POST", "/tasks/wait", `{"ids":["`+id+`"]}`)
	log = openStream(p, token, "GET", "/task/"+id+"/logs?follow=1", "")
	items = openStream(p, token, "GET", "/task/"+id+"/items?follow=1", "")
	events.skipTo("STARTED")
	log.skipTo("one")
	items.skipTo(`{"item":1}`)
	return events, results, log, items
}

func gated(args string) string { return `{"type":"demo.main.gated","args":` + args + `}` }

func (s *site) streams(t *testing.T) {
	args, open := s.gate(t)
	events, results, log, items := streamsOf(s.a, s.a.Token, s.a.Submit(gated(args)))
	open()
	harness.CheckContains(t, events.rest(), "SUCCESS")
	harness.CheckContains(t, results.rest(), `"result":[1,2]`)
	harness.CheckContains(t, log.rest(), "two", `{"end":true}`)
	harness.CheckContains(t, items.rest(), `{"item":2}`, "SUCCESS")
}

// sendRaw sends a request line and headers on a new connection.
func sendRaw(p *harness.Process, head string) *bufio.ReadWriter {
	p.T.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(p.URL, "http://"))
	must(p.T, err)
	p.T.Cleanup(func() { conn.Close() })
	must(p.T, conn.SetDeadline(time.Now().Add(30*time.Second)))
	rw := bufio.NewReadWriter(bufio.NewReader(conn), bufio.NewWriter(conn))
	fmt.Fprintf(rw, "%sHost: localhost\r\nAuthorization: Bearer %s\r\n\r\n", head, p.Token)
	return rw
}

// readStatus sends what was written, reads one whole answer, and returns its status.
func readStatus(t *testing.T, conn *bufio.ReadWriter) int {
	t.Helper()
	must(t, conn.Flush())
	answer, err := http.ReadResponse(conn.Reader, nil)
	must(t, err)
	if answer.StatusCode != http.StatusContinue {
		must(t, json.NewDecoder(answer.Body).Decode(new(any)))
	}
	return answer.StatusCode
}

func (s *site) files(t *testing.T) {
	text := harness.LargeText(1, 12<<20)
	file := s.a.Request(200, "POST", "/files?name=large.txt", text, "Content-Type", "text/plain").Body
	path := "/files/" + harness.StringField(file, "$file")
	for range 20 { // clients that stop reading must not block the others
		openStream(s.b, s.b.Token, "GET", path, "")
	}
	check(t, "the file", string(s.b.Request(200, "GET", path, "").Body), text)
	check(t, "a range", string(s.b.Request(206, "GET", path, "", "Range", "bytes=70000-70009").Body), text[70000:70010])
	check(t, "HEAD", s.b.Request(200, "HEAD", path, "").Header.Get("Content-Length"), fmt.Sprint(len(text)))
	task := s.b.Request(200, "POST", "/run/test.main.echo?wait=30s&where=at=a", `{"value":`+string(file)+`}`)
	harness.CheckContains(t, string(task.Body), "SUCCESS", `"node":"a"`, "large.txt")

	conn := sendRaw(s.a, "POST /files HTTP/1.1\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n")
	check(t, "before the body", readStatus(t, conn), 100)
	fmt.Fprint(conn, "2\r\nab\r\n1\r\nc\r\n0\r\n\r\n")
	check(t, "after the body", readStatus(t, conn), 200)
	check(t, "the chunks", string(s.b.Request(200, "GET", fmt.Sprintf("/files/%x", sha256.Sum256([]byte("abc"))), "").Body), "abc")

	args := harness.EchoArgs(2, 300<<10)
	s.all().CheckEcho(s.a.SubmitEcho(args, `,"where":{"at":"b"}`), args)
}

// refusedUploads sends files that only one of the two nodes finds too large.
func (s *site) refusedUploads(t *testing.T) {
	const size = 24 << 20
	length, text := fmt.Sprintf("Content-Length: %d\r\n", size), strings.Repeat("x", size)
	for name, c := range map[string]struct{ headers, body string }{
		"the client asks first": {length + "Expect: 100-continue\r\n", ""},
		"the client pauses":     {length, "x"},
		"the client sends all":  {length, text},
		"chunked":               {"Transfer-Encoding: chunked\r\n", fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", size, text)},
	} {
		conn := sendRaw(s.a, "POST /files HTTP/1.1\r\n"+c.headers)
		_, err := io.WriteString(conn, c.body)
		must(t, err)
		check(t, name, readStatus(t, conn), 413)
	}
	s.a.Request(413, "POST", "/files", text) // reads the answer to its end

	if s.isInvited() { // it passes uploads on, so only the limit of the voters applies
		return
	}
	const between = 15 << 20 // too large only for b
	conn := sendRaw(s.b, "POST /files HTTP/1.1\r\nTransfer-Encoding: chunked\r\n")
	fmt.Fprintf(conn, "%x\r\n%s\r\n0\r\n\r\n", between, text[:between])
	check(t, "the light node's own limit", readStatus(t, conn), 413)
}

func (s *site) workflow(t *testing.T) {
	items, sums := make([]int, 1500), make([]int, 1500)
	for i := range items {
		items[i], sums[i] = i, i+1
	}
	list, _ := json.Marshal(items)
	want, _ := json.Marshal([]any{sums, 8, 3})
	answer := s.b.Request(200, "POST", "/workflows?wait=35s", fmt.Sprintf(`{"steps":[
		{"name":"list","type":"test.main.echo","args":{"value":%s}},
		{"name":"map","type":"test.main.add","each":{"$from":"list"},"args":{"x":{"$item":""},"y":1}},
		{"name":"join","type":"test.main.echo","where":{"at":"a"},
		 "args":{"value":[{"$from":"map"},{"$from":"map","path":"/7"},{"$from":"list","path":"/3"}]}}]}`, list))
	harness.CheckContains(t, string(answer.Body), string(want))
}

func (s *site) variables(t *testing.T) {
	for _, p := range []*harness.Process{s.a, s.b, s.voters[0]} {
		p.Request(200, "POST", "/env", `{"name":"COLOUR","pack":"demo","value":"`+p.Name+`"}`)
		task := s.b.RunTask("demo.main.colour", "{}", `"cache":"1h"`)
		check(t, "the variable", string(task.Result), `"`+p.Name+`"`)
	}
	s.b.Request(200, "DELETE", "/env/COLOUR?pack=demo", "")
	check(t, "without the variable", s.b.RunTask("demo.main.colour", "{}").Status, "FAILURE")
}
