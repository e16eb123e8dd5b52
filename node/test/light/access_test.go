package light

import (
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"pytasks/node/client"
	"pytasks/node/test/harness"
)

const password = "a long enough password"

func (s *site) revoked(t *testing.T) {
	args, open := s.gate(t)
	id := s.a.Submit(gated(args))
	for _, name := range []string{"ann", "bob"} {
		s.b.Request(200, "POST", "/users",
			fmt.Sprintf(`{"name":%q,"password":%q,"scopes":["tasks:read","tasks:write"]}`, name, password))
	}
	key := harness.StringField(s.b.Request(200, "POST", "/apikeys", `{"name":"k","user":"ann"}`).Body, "key")
	var told, cut []stream
	for _, c := range []struct {
		token              string
		at                 *harness.Process
		method, path, body string
	}{
		{key, s.b, "DELETE", "/apikeys/ann/k", ""},
		{s.b.Login("ann", password), s.a, "POST", "/users/ann/password", `{"new":"another long password"}`},
		{s.b.Login("bob", password), s.voters[0], "DELETE", "/users/bob", ""},
	} {
		events, results, log, items := streamsOf(s.b, c.token, id)
		told, cut = append(told, events, results), append(cut, log, items)
		s.b.Request(200, "POST", "/task", harness.SleepTask(0), harness.Bearer(c.token)...)
		c.at.Request(200, c.method, c.path, c.body)
		s.b.Request(401, "POST", "/task", harness.SleepTask(0), harness.Bearer(c.token)...)
		s.b.Request(401, "GET", "/task/"+id, "", harness.Bearer(c.token)...)
	}
	open()
	for _, out := range told {
		if text := out.rest(); strings.Contains(text, "SUCCESS") || !strings.Contains(text, `"code"`) {
			t.Errorf("got %q, want only the reason why the stream ends", text)
		}
	}
	for _, out := range cut {
		if text, err := io.ReadAll(out); err == nil || strings.Contains(string(text), "two") ||
			strings.Contains(string(text), "item") {
			t.Errorf("got %q, %v; want a closed connection", text, err)
		}
	}
	s.b.Request(401, "POST", "/token", fmt.Sprintf(`{"user":"ann","password":%q}`, password))
	s.b.Request(200, "POST", "/token", `{"user":"ann","password":"another long password"}`)
}

// anonymous checks that the node that the client calls decides what it may do, whatever the client claims.
func (s *site) anonymous(t *testing.T) {
	id := s.a.Submit(harness.SleepTask(0))
	claim := base64.StdEncoding.EncodeToString([]byte(`{"anonymous":"read","local_admin":true,"max_body":9999}`))
	for p, want := range map[*harness.Process]struct{ one, all int }{
		s.a: {200, 200}, s.b: {401, 401}, s.voters.Leader(): {200, 401},
	} {
		for _, headers := range [][]string{{"Authorization", ""}, {"Authorization", "", "Pytasks-Entrance", claim}} {
			p.Request(want.one, "GET", "/task/"+id, "", headers...)
			p.Request(want.all, "GET", "/task", "", headers...)
		}
		p.Request(401, "GET", "/users", "", "Authorization", "Bearer wrong", "Pytasks-Entrance", claim)
	}
	// Every caller may do what anonymous ones may. Here the light node lets the request pass, and the voter decides.
	s.b.Request(200, "POST", "/users", fmt.Sprintf(`{"name":"cem","password":%q,"scopes":[]}`, password))
	headers := append(harness.Bearer(s.b.Login("cem", password)), "Pytasks-Entrance", claim)
	s.a.Request(200, "GET", "/task/"+id, "", headers...)
	s.b.Request(404, "GET", "/task/"+id, "", headers...)
}

func (s *site) localToken(t *testing.T) {
	of := func(p *harness.Process) []string {
		return harness.Bearer(client.ReadLocalToken(client.LocalTokenDir(os.Getenv), p.URL))
	}
	leader := s.voters.Leader()
	s.b.Request(200, "GET", "/users", "", of(s.b)...)
	s.b.Request(401, "GET", "/users", "", append(of(s.b), "X-Forwarded-For", "192.0.2.7")...)
	s.b.Request(401, "GET", "/users", "", of(leader)...)
	leader.Request(401, "GET", "/users", "", of(s.b)...)
	harness.CheckContains(t, cli(s.b, "user", "ls"), "admin")
}

// taskTokens runs tasks that wait for others on the same node, which has one CPU.
func (s *site) taskTokens(t *testing.T) {
	s.b.CheckResult("demo.main.nested", `{"depth":2}`, "2")
	passed := s.b.RunTask("demo.main.pass_file", "{}")
	check(t, "the file of another task", string(s.b.Request(200, "GET", "/task/"+passed.ID+"/files/out.txt", "").Body), "from b")
	const child = `"type":"test.main.add","args":{"x":1,"y":2},"where":{"at":"a"}`
	for path, body := range map[string]string{
		"/task?wait=30s":      `{` + child + `}`,
		"/workflows?wait=30s": `{"steps":[{"name":"s",` + child + `}]}`,
	} {
		task := s.b.RunTask("demo.main.post", fmt.Sprintf(`{"path":%q,"body":%q}`, path, body))
		harness.CheckContains(t, string(task.Result), `"result":3`, `"owner":"admin"`)
		token := []byte(harness.StringField(task.Result, "reversed_token"))
		slices.Reverse(token)
		ended := harness.Bearer(string(token))
		here, passed := s.a.Request(401, "GET", "/whoami", "", ended...), s.a.Request(401, "GET", "/task/none", "", ended...)
		check(t, "the token of an ended task", harness.StringField(passed.Body, "message"),
			harness.StringField(here.Body, "message"))
	}
}

func (s *site) audit(t *testing.T) {
	s.a.Request(200, "PUT", "/limits/test.main.fail", `{"running":9}`, "X-Forwarded-For", "192.0.2.7")
	s.b.Request(200, "DELETE", "/limits/test.main.fail", "", "X-Forwarded-For", "192.0.2.8") // trusts no proxy
	var got []string
	for line := range strings.Lines(string(s.b.Request(200, "GET", "/audit", "").Body)) {
		if strings.Contains(harness.StringField([]byte(line), "action"), "limit") {
			got = append(got, harness.StringField([]byte(line), "sub"), harness.StringField([]byte(line), "addr"))
		}
	}
	check(t, "the callers", strings.Join(got, " "), "admin 192.0.2.7 admin 127.0.0.1")
}
