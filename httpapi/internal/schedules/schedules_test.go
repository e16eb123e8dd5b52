package schedules_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/schedules"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/taskpacks"
)

// TestSchedules checks the requests for schedules, and who may send them.
func TestSchedules(t *testing.T) {
	const (
		some = `{"name":"new","cron":" 0  3 * * * ","task":{"type":"test.main.add","args":{"x":1,"y":2}}}`
		puts = `ann puts new of ann, paused false, version 0: 0 3 * * *  one allow {"type":"test.main.add","args":{"x":1,"y":2}}`
	)
	change := func(old, replaced string) string { return strings.Replace(some, old, replaced, 1) }
	for _, tt := range []struct {
		method, path, body, by string
		err                    error
		status                 int
		answer, last           string // part of the answer, and the command that the request caused
	}{
		{"GET", "/schedules/anns", "", "ann", nil, 200, `"next_runs":["2026-10-24T02:30:00+02:00","2026-10-25T02:30:00+02:00","2026-10-26T02:30:00+01:00"`, ""},
		{"GET", "/schedules/anns", "", "ann", nil, 200, `"last_runs":[{"at":"2026-10-23T02:30:00+02:00","since":"2026-10-23T01:30:00+02:00","reason":"error","error":"no such type"},` +
			`{"at":"2026-10-22T02:30:00+02:00","task":"00000000-0000-0000-0000-000000000000","status":"SUCCESS"}]`, ""},
		{"GET", "/schedules/anns", "", "ann", nil, 200, `"problem":"no such type"`, ""},
		{"GET", "/schedules/anns", "", "bob", nil, 200, `"name":"anns"`, ""}, // bob's scope tasks:write covers the schedules of all users
		{"GET", "/schedules/anns", "", "eve", nil, 404, "no schedule anns", ""},
		{"GET", "/schedules/unowned", "", "ann", nil, 200, `"paused":true`, ""},
		{"GET", "/schedules", "", "eve", nil, 200, `{"schedules":[{"name":"unowned"`, ""},
		{"GET", "/schedules", "", "bob", nil, 200, `{"schedules":[{"name":"anns"`, ""},

		{"POST", "/schedules", some, "ann", nil, 200, `"cron":"0 3 * * *"`, puts},
		{"POST", "/schedules", some, "", nil, 200, `"name":"new"`, strings.NewReplacer("ann puts", " puts", "of ann", "of ").Replace(puts)},
		{"POST", "/schedules", change(`" 0  3`, `"0 25`), "ann", nil, 422, `cron: the hour (field 2) is \"25\", but must be 0 to 23`, ""},
		{"POST", "/schedules", change(`"name":"new"`, `"name":"new","timezone":"Berlin"`), "ann", nil, 422, "timezone: there is no time zone", ""},
		{"POST", "/schedules", change(`"name":"new"`, `"name":"new","overlap":"no"`), "ann", nil, 422, `overlap: it is \"no\", but must be allow, forbid or replace`, ""},
		{"POST", "/schedules", change(`"name":"new"`, `"name":"a.b"`), "ann", nil, 422, "letters, digits, _ and -", ""},
		{"POST", "/schedules", change(`"cron"`, `"crom"`), "ann", nil, 400, "cron", ""},
		{"POST", "/schedules", change(`"cron"`, `"at":1,"cron"`), "ann", nil, 422, "use either cron", ""},
		{"POST", "/schedules", change(`"cron":" 0  3 * * * "`, `"at":1`), "ann", nil, 422, "in the past", ""},
		{"POST", "/schedules", change(`"cron":" 0  3 * * * "`, `"at":"2999-01-01T00:00:00Z"`), "ann", nil, 200, `"next_runs":["2999-01-01T00:00:00Z"]`,
			strings.Replace(puts, "0 3 * * *", "", 1)},
		{"POST", "/schedules", change(`"cron":" 0  3 * * * "`, `"timezone":"Asia/Tokyo","at":"9999-12-31T23:00:00Z"`), "ann", nil, 422, "before the year 9999", ""},
		{"POST", "/schedules", change(`"args":{"x":1,"y":2}`, `"args":{"x":1}`), "ann", nil, 422, "required param y", ""},
		{"POST", "/schedules", change(`"args"`, `"id":"x","delay":5,"args"`), "ann", nil, 422, "cannot have the option id", ""},
		{"POST", "/schedules", change(`"x":1`, `"x":{"$file":"00"}`), "ann", nil, 422, "cannot send files", ""},
		{"POST", "/schedules", change("test.main.add", "test.main.gone"), "ann", nil, 404, "doesnt exist", ""},
		{"POST", "/schedules", change(`"new"`, `"anns"`), "bob", nil, 200, "anns", strings.NewReplacer("ann puts new", "bob puts anns", "of ann", "of bob", "version 0", "version 5").Replace(puts)},
		{"POST", "/schedules", change(`"new"`, `"anns"`), "eve", nil, 409, "Choose another name", ""},
		{"POST", "/schedules", change(`"new"`, `"unowned"`), "eve", nil, 200, "unowned", strings.NewReplacer("ann puts new", "eve puts unowned", "of ann, paused false", "of eve, paused true", "version 0", "version 6").Replace(puts)},
		{"POST", "/schedules", change(`"task":{"type":"test.main.add","args":{"x":1,"y":2}}`, `"workflow":{"steps":[{"name":"a","type":"test.main.none"}]}`), "ann", nil,
			200, `"workflow":{"steps":[{"name":"a","type":"test.main.none"}]}`, strings.Replace(puts, `{"type":"test.main.add","args":{"x":1,"y":2}}`, "", 1)},
		{"POST", "/schedules", change(`"task":{"type":"test.main.add","args":{"x":1,"y":2}}`, `"workflow":{"steps":[{"name":"a","type":"test.main.gone"}]}`), "ann", nil,
			404, `step a: `, ""},
		{"POST", "/schedules", change(`"task"`, `"workflow":{},"task"`), "ann", nil, 422, "or workflow instead", ""},
		{"POST", "/schedules", some, "ann", fsm.ErrUpgradeNeeded, 409, "upgrade", puts},
		{"POST", "/schedules", some, "ann", fsm.ErrConflict, 409, "Try again", puts},
		{"POST", "/schedules", some, "ann", fsm.ErrInvalid, 422, "already 10000 schedules", puts},

		{"POST", "/schedules/anns/pause", "", "ann", nil, 200, `"paused":true`,
			`ann puts anns of ann, paused true, version 5: 30 2 * * * Europe/Berlin one allow {"type":"test.main.none"}`},
		{"POST", "/schedules/test.main.none/pause", "", "bob", nil, 200, `"paused":true`,
			`bob puts test.main.none of bob, paused true, version 7: @daily  one allow {"type":"test.main.none"}`},
		{"POST", "/schedules/unowned/resume", "", "eve", nil, 200, `"paused":false`,
			`eve puts unowned of , paused false, version 6: 30 2 * * * Europe/Berlin one allow {"type":"test.main.none"}`},
		{"POST", "/schedules/anns/pause", "", "eve", nil, 404, "no schedule", ""},
		{"POST", "/schedules/anns/pause", "", "reader", nil, 403, "schedule belongs to ann", ""},
		{"POST", "/schedules/anns/run", "", "ann", nil, 200, `{"id":"7","type":"test.main.none"`, "ann runs anns, version 5: test.main.none"},
		{"POST", "/schedules/anns/run", "", "ann", fsm.ErrConflict, 409, `"id":"7"`, "ann runs anns, version 5: test.main.none"},
		{"POST", "/schedules/anns/run", "", "ann", fsm.ErrStale, 409, "Try again", "ann runs anns, version 5: test.main.none"},
		{"DELETE", "/schedules/anns", "", "ann", nil, 200, "removed", "ann removes anns, version 5"},
		{"DELETE", "/schedules/anns", "", "ann", fsm.ErrNotFound, 404, "any more", "ann removes anns, version 5"},
		{"DELETE", "/schedules/test.main.none", "", "bob", nil, 409, "part of the code of the pack test", ""},
		{"DELETE", "/schedules/none", "", "bob", nil, 404, "no schedule none", ""},
	} {
		schedules := apitest.NewFakeSchedules()
		s := apitest.New(func(o *httpapi.Options) { o.Schedules, o.Anonymous = schedules, access.AnonymousSubmit })
		s.Tasks.Tasks["00000000-0000-0000-0000-000000000000"] = &fsm.Task{Status: fsm.Status_SUCCESS}
		token := map[string]string{
			"ann": s.Accounts.Add(t, "ann", nil, nil), "bob": s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil),
			"eve": s.Accounts.Add(t, "eve", nil, nil), "reader": s.Accounts.Add(t, "reader", []string{auth.TasksRead}, nil),
		}[tt.by]
		schedules.Err = tt.err
		w := s.Do(tt.method, tt.path, tt.body, "Authorization", token)
		if w.Code != tt.status || !strings.Contains(w.Body.String(), tt.answer) || schedules.Last != tt.last {
			t.Errorf("%s %s %s by %s: %d %s and %q was done, want %d with %q and %q",
				tt.method, tt.path, tt.body, tt.by, w.Code, w.Body, schedules.Last, tt.status, tt.answer, tt.last)
		}
	}
}

// TestRunProtectedSchedule checks that users cannot run a protected task through another user's
// schedule.
func TestRunProtectedSchedule(t *testing.T) {
	schedules := apitest.NewFakeSchedules()
	schedules.ByName["anns"].Plan = &fsm.SchedulePlan{Cron: "@daily", Task: []byte(`{"type":"test.main.secret","args":{"x":1}}`)}
	s := apitest.New(func(o *httpapi.Options) { o.Schedules = schedules })
	ann, bob := s.Accounts.Add(t, "ann", nil, []string{"test.main.secret"}), s.Accounts.Add(t, "bob", []string{auth.TasksWrite}, nil)
	if w := s.Do("POST", "/schedules/anns/run", "", "Authorization", bob); w.Code != 403 || schedules.Last != "" {
		t.Errorf("bob got %d %s, want 403", w.Code, w.Body)
	}
	if w := s.Do("POST", "/schedules/anns/run", "", "Authorization", ann); w.Code != 200 {
		t.Errorf("ann got %d %s, want 200", w.Code, w.Body)
	}
}

// TestTooManySchedules checks the limit per user. Without it, one user could use up the limit of the
// whole cluster.
func TestTooManySchedules(t *testing.T) {
	fake := apitest.NewFakeSchedules()
	s := apitest.New(func(o *httpapi.Options) { o.Schedules = fake })
	ann := s.Accounts.Add(t, "ann", nil, []string{"test.*"})
	for range schedules.MaxOwnSchedules {
		fake.More = append(fake.More, fake.ByName["anns"])
	}
	w := s.Do("POST", "/schedules", `{"name":"new","cron":"@daily","task":{"type":"test.main.none"}}`, "Authorization", ann)
	if w.Code != 422 || fake.Last != "" {
		t.Errorf("got %d %s, want 422", w.Code, w.Body)
	}
}

// TestScheduleNeedsAccount checks that callers without an account in the cluster cannot create a
// schedule, because the node could not check their permissions when the schedule runs.
func TestScheduleNeedsAccount(t *testing.T) {
	s := apitest.New()
	s.Accounts.Keys = auth.NewKeySet(apitest.ExternalRules, apitest.TestKey())
	w := s.Do("POST", "/schedules", `{"name":"new","cron":"@daily","task":{"type":"test.main.none"}}`,
		"Authorization", apitest.ExternalToken(t, `{"sub":"stranger","scopes":["tasks:write"]}`))
	if w.Code != 403 || !strings.Contains(w.Body.String(), "There is no user stranger") {
		t.Errorf("got %d %s, want 403", w.Code, w.Body)
	}
}

// TestScheduledTask checks that a schedule runs only tasks that its owner may still submit at that
// time. Schedules in the code of a pack need no such permission.
func TestScheduledTask(t *testing.T) {
	accounts := apitest.NewAccounts()
	accounts.Add(t, "ann", nil, []string{"test.main.secret"})
	accounts.Add(t, "bob", nil, nil)
	p := admit.NewPlanner(admit.PlannerOptions{Catalog: apitest.NewCatalog(), User: accounts.User, Pack: func(string) *fsm.Pack { return nil }})
	for _, tt := range []struct{ owner, pack, task, want string }{
		{"ann", "", `{"type":"test.main.secret","args":{"x":1}}`, "test.main.secret"},
		{"bob", "", `{"type":"test.main.secret","args":{"x":1}}`, "bob may not run test.main.secret any more"},
		{"bob", "test", `{"type":"test.main.secret","args":{"x":1}}`, "test.main.secret"},
		{"gone", "", `{"type":"test.main.none"}`, "the owner of this schedule, gone, was removed"},
		{"", "", `{"type":"test.main.none"}`, "may not run"},
		{"ann", "", `{"type":"test.main.gone"}`, "doesnt exist"},
		{"ann", "", `{"type":"test.main.secret"}`, "required param x"},
	} {
		f := new(fsm.ScheduleFire)
		err := p.Start(&fsm.Schedule{Owner: tt.owner, Plan: &fsm.SchedulePlan{Pack: tt.pack, Task: []byte(tt.task)}}, f, time.Now())
		got := f.Task.GetType()
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("%s for %q: got %q, want %q", tt.task, tt.owner, got, tt.want)
		}
	}
}

// TestSchedulesOfPacks checks which schedules come from the code of packs, and who owns them.
func TestSchedulesOfPacks(t *testing.T) {
	catalog := apitest.NewCatalog()
	catalog.Release = "1+a"
	catalog.ByKey["test.main.none"].Schedule = &taskpacks.Schedule{Cron: "0 3  * * *", Timezone: "Europe/Berlin"}
	catalog.ByKey["test.main.echo"].Schedule = &taskpacks.Schedule{Cron: "what a newer release understands"}
	pack := &fsm.Pack{Releases: []*fsm.PackRelease{{Release: "0+b", Users: []string{"eve"}}, {Release: "1+a", Users: []string{"ann"}}}}
	p := admit.NewPlanner(admit.PlannerOptions{Catalog: catalog, Pack: func(string) *fsm.Pack { return pack }})
	want := `[name:"test.main.none" plan:{cron:"0 3 * * *" timezone:"Europe/Berlin" missed:"one" overlap:"allow" ` +
		`task:"{\"type\":\"test.main.none\"}" pack:"test"} owner:"ann"]`
	if got := strings.ReplaceAll(fmt.Sprint(p.OfPacks()), "  ", " "); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	catalog.Release = "script+a"
	if got := p.OfPacks(); got != nil {
		t.Errorf("a script has the schedules %v, want none", got)
	}
}
