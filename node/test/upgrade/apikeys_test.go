package upgrade

import (
	"fmt"
	"net/http"

	"pytasks/node/test/harness"
)

// apiKeys is what useAPIKeys has left in a cluster. It is saved with the data directories of each
// release, so its fields can only be added to.
type apiKeys struct {
	Secrets map[string]string `json:"secrets"` // of the keys of the user web, by name
	Own     string            `json:"own"`     // id of a scheduled task of that user
	Other   string            `json:"other"`   // id of a scheduled task of admin
}

const (
	gradeTask = `{"type":"trainer.main.grade","args":{}}` // protected, because anyone may submit the others
	laterTask = `{"type":"test.main.add","args":{"x":1,"y":1},"eta":"2999-01-01T00:00:00Z"}`
)

// useAPIKeys creates a user with several keys, and sets a schedule with one. It needs the
// packs of usePrograms.
func useAPIKeys(s session) *apiKeys {
	s.T.Helper()
	k := &apiKeys{Secrets: map[string]string{}}
	s.do(http.MethodPost, "/users", `{"name":"web","password":"correct horse battery staple",
		"scopes":["tasks:read","tasks:write"],"allowed_tasks":["trainer.main.grade"]}`)
	for name, rights := range map[string]string{
		"full":     "",
		"reader":   `,"scopes":["tasks:read"]`,
		"grader":   `,"allowed_tasks":["trainer.main.grade"],"expires":"36500d"`,
		"revoked":  "",
		"schedule": "",
	} {
		answer := s.do(http.MethodPost, "/apikeys", fmt.Sprintf(`{"user":"web","name":%q%s}`, name, rights))
		k.Secrets[name] = harness.StringField(answer, "key")
	}
	k.Own, k.Other = k.as(s, "full").create("/task", laterTask), s.create("/task", laterTask)
	k.as(s, "schedule").do(http.MethodPost, "/schedules",
		`{"name":"by-key","at":"2999-01-01T00:00:00Z","task":`+gradeTask+`}`)
	s.do(http.MethodDelete, "/apikeys/web/revoked", "")
	return k
}

// as returns a session that uses one of the keys instead of the token of admin.
func (k *apiKeys) as(s session, name string) session {
	return session{s.Process, harness.Bearer(k.Secrets[name])}
}

// finish checks that each key allows what the release has documented, and nothing else.
func (k *apiKeys) finish(s session) {
	s.T.Helper()
	for _, c := range []struct {
		key, method, path, body string
		want                    int
	}{
		{"full", "POST", "/task", gradeTask, http.StatusOK},
		{"full", "GET", "/users", "", http.StatusForbidden},
		{"grader", "POST", "/task", gradeTask, http.StatusOK},
		{"grader", "POST", "/task/" + k.Other + "/cancel", "", http.StatusForbidden},
		{"revoked", "POST", "/task", gradeTask, http.StatusUnauthorized},
		{"reader", "GET", "/task/" + k.Other, "", http.StatusOK},
		{"reader", "POST", "/task", gradeTask, http.StatusForbidden},
		{"reader", "POST", "/task/" + k.Other + "/cancel", "", http.StatusForbidden},
		{"reader", "POST", "/task/" + k.Own + "/cancel", "", http.StatusOK},
	} {
		s.Request(c.want, c.method, c.path, c.body, k.as(s, c.key).admin...)
	}
	s.await("/task/"+k.Own, `{"status":"REVOKED"}`)
	s.await("/schedules/by-key", `{"owner":"web","next_runs":["2999-01-01T00:00:00Z"]}`)
	s.awaitResult(k.as(s, "schedule").create("/schedules/by-key/run", ""), "42")
	s.do(http.MethodDelete, "/apikeys/web/schedule", "")
	s.Request(http.StatusUnauthorized, http.MethodPost, "/task", gradeTask, k.as(s, "schedule").admin...)
}
