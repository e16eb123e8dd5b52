package apitest

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/event"
	"pytasks/httpapi/internal/packs"
	"pytasks/httpapi/wire"
)

// FakeEnv records the last change.
type FakeEnv struct {
	Last string
	Err  error
}

func (f *FakeEnv) Variables() []*fsm.EnvVariable {
	return []*fsm.EnvVariable{{Name: "KEY", Pack: "stats", Sealed: []byte("hunter22"), ChangedBy: "ann", ChangedMs: 1000}}
}

func (f *FakeEnv) Set(ctx context.Context, name, pack, value string) error {
	f.Last = fmt.Sprintf("%s sets %s for %s to %s", fsm.ActorFrom(ctx).GetUser(), name, pack, value)
	return f.Err
}

func (f *FakeEnv) Remove(ctx context.Context, name, pack string) error {
	f.Last = fmt.Sprintf("%s removes %s for %q", fsm.ActorFrom(ctx).GetUser(), name, pack)
	return f.Err
}

// FakeEvents has a fixed list of events. After the last one, streams end, as if the node shut down.
type FakeEvents struct {
	Items []*event.Item
	Tasks *fakeTasks
	Gone  fsm.EventID
	Wait  func() // called before Next finds that there are no more events
}

func (f *FakeEvents) TaskByKey(k fsm.Key) (*fsm.Task, error) { return f.Tasks.Tasks[k.String()], nil }
func (f *FakeEvents) Workflow(string) (*fsm.Workflow, error) { return nil, fsm.ErrNotFound }
func (f *FakeEvents) Node(uint32) *fsm.Node                  { return &fsm.Node{Name: "n1"} }
func (f *FakeEvents) Since(at time.Time) (fsm.EventID, error) {
	return fsm.EventID{Index: uint64(at.Unix())}, nil
}
func (f *FakeEvents) End() fsm.EventID { return fsm.EventID{Index: 1} }

func (f *FakeEvents) Check(_ context.Context, after fsm.EventID) error {
	if after.Compare(f.Gone) < 0 {
		return fsm.ErrEventsGone
	}
	return nil
}

func (f *FakeEvents) Next(ctx context.Context, after fsm.EventID) ([]*event.Item, fsm.EventID, error) {
	for range 2 {
		i := slices.IndexFunc(f.Items, func(e *event.Item) bool { return e.Position.Compare(after) > 0 })
		if i >= 0 {
			return f.Items[i : i+1], f.Items[i].Position, nil
		}
		if f.Wait != nil {
			f.Wait()
		}
	}
	if ctx.Err() != nil {
		return nil, after, nil
	}
	return nil, after, fsm.ErrNoLeader
}

// Add adds the next event of a task.
func (f *FakeEvents) Add(owner, taskType, status string) {
	e := event.Event{
		ID: fmt.Sprintf("%d-1", len(f.Items)+1), Kind: "task", Task: "x", Type: taskType, Status: status, Owner: owner, Time: time.Unix(1, 0).UTC(),
	}
	text, _ := e.Encode()
	f.Items = append(f.Items, &event.Item{Event: e, Position: fsm.EventID{Index: uint64(len(f.Items)) + 1, Position: 1}, JSON: text})
}

// FakeFiles keeps files in memory. An upload belongs to the user who sent it.
type FakeFiles struct {
	Content map[[32]byte]string
	owners  map[[32]byte]string
	Err     error // returned by every upload

	uploading sync.Mutex // the files of a batch arrive together
}

func NewFiles() *FakeFiles {
	return &FakeFiles{Content: map[[32]byte]string{}, owners: map[[32]byte]string{}}
}

func (f *FakeFiles) Upload(ctx context.Context, r io.Reader) (*fsm.Blob, error) {
	text, err := io.ReadAll(r)
	if err = cmp.Or(err, f.Err); err != nil {
		return nil, err
	}
	f.uploading.Lock()
	defer f.uploading.Unlock()
	digest := sha256.Sum256(text)
	f.Content[digest], f.owners[digest] = string(text), fsm.ActorFrom(ctx).GetUser()
	return &fsm.Blob{Digest: digest[:], Size: int64(len(text))}, nil
}

func (f *FakeFiles) FindFile(
	_ context.Context, digest [32]byte, user string, mayUse func(owner string) bool,
) (int64, error) {
	owner, ok := f.owners[digest]
	if !ok || owner != user && owner != "" || !mayUse(owner) {
		return 0, fsm.ErrNotFound
	}
	return int64(len(f.Content[digest])), nil
}

func (f *FakeFiles) OpenFile(_ context.Context, b *fsm.Blob) (io.ReadSeekCloser, error) {
	text, ok := f.Content[[32]byte(b.Digest)]
	if !ok {
		return nil, fsm.ErrNoBlob
	}
	return struct {
		io.ReadSeeker
		io.Closer
	}{strings.NewReader(text), io.NopCloser(nil)}, nil
}

func WithFiles(f *FakeFiles) func(*httpapi.Options) { return func(o *httpapi.Options) { o.Files = f } }

// FakePacks records the last call.
type FakePacks struct {
	StoredList []wire.Pack
	LastCall   string
	Archive    string
	Err        error
}

func (f *FakePacks) List() []wire.Pack { return f.StoredList }

func (f *FakePacks) Release(name, release string) (wire.Pack, bool) {
	for _, p := range f.StoredList {
		if p.Name == name && p.Release == release {
			return p, true
		}
	}
	return wire.Pack{}, false
}

func (f *FakePacks) Install(_ context.Context, from packs.PackSource) (wire.Pack, error) {
	f.LastCall = fmt.Sprintf("install url=%s index=%s name=%s sha256=%s", from.URL, from.Index, from.Name, from.SHA256)
	if from.Archive != nil {
		body, err := io.ReadAll(from.Archive)
		if f.Archive = string(body); err != nil {
			return wire.Pack{}, err
		}
	}
	return wire.Pack{Name: "hello"}, f.Err
}

func (f *FakePacks) Use(_ context.Context, name, release string) (wire.Pack, error) {
	f.LastCall = fmt.Sprintf("use %s %s", name, release)
	return wire.Pack{Name: name}, f.Err
}

func (f *FakePacks) Remove(_ context.Context, name, release string, force bool) error {
	f.LastCall = fmt.Sprintf("remove %s %s %v", name, release, force)
	return f.Err
}

// fakeSchedules has schedules in memory, and records the last command.
type fakeSchedules struct {
	ByName map[string]*fsm.Schedule
	More   []*fsm.Schedule // also in the list
	Last   string
	out    *fsm.Outcome
	Err    error
}

func (f *fakeSchedules) Schedule(name string) *fsm.Schedule { return f.ByName[name] }

func (f *fakeSchedules) Schedules() (list []*fsm.Schedule) {
	for _, name := range []string{"anns", "test.main.none", "unowned"} {
		if f.ByName[name] != nil {
			list = append(list, f.ByName[name])
		}
	}
	return append(list, f.More...)
}

func (f *fakeSchedules) Do(ctx context.Context, c *fsm.Command) (*fsm.Outcome, error) {
	user := fsm.ActorFrom(ctx).GetUser()
	switch k := c.Kind.(type) {
	case *fsm.Command_SchedulePut:
		p := k.SchedulePut
		f.Last = fmt.Sprintf("%s puts %s of %s, paused %v, version %d: %s %s %s %s %s",
			user, p.Name, p.Owner, p.Paused, p.Version, p.Plan.Cron, p.Plan.Timezone, p.Plan.Missed, p.Plan.Overlap, p.Plan.Task)
		if f.Err == nil {
			f.ByName[p.Name] = &fsm.Schedule{Name: p.Name, Plan: p.Plan, Owner: p.Owner, Paused: p.Paused, NextMs: p.Plan.AtMs}
		}
	case *fsm.Command_ScheduleRemove:
		f.Last = fmt.Sprintf("%s removes %s, version %d", user, k.ScheduleRemove.Name, k.ScheduleRemove.Version)
	case *fsm.Command_ScheduleFire:
		f.Last = fmt.Sprintf("%s runs %s, version %d: %s", user, k.ScheduleFire.Name, k.ScheduleFire.Version, k.ScheduleFire.NewTasks()[0].Type)
	}
	return f.out, f.Err
}

func NewFakeSchedules() *fakeSchedules {
	plan := &fsm.SchedulePlan{
		Cron: "30 2 * * *", Timezone: "Europe/Berlin", Missed: fsm.MissedOne, Overlap: fsm.OverlapAllow, Task: []byte(`{"type":"test.main.none"}`),
	}
	ofPack := &fsm.SchedulePlan{Cron: "@daily", Missed: fsm.MissedOne, Overlap: fsm.OverlapAllow, Task: plan.Task, Pack: "test"}
	next := time.Date(2026, 10, 24, 0, 30, 0, 0, time.UTC).UnixMilli()
	return &fakeSchedules{
		out: &fsm.Outcome{Ids: []string{"7"}, Status: fsm.Status_PENDING},
		ByName: map[string]*fsm.Schedule{
			"anns": {Name: "anns", Plan: plan, Owner: "ann", Version: 5, NextMs: next, Runs: []*fsm.ScheduleRun{
				{TickMs: next - 2*86_400_000, Task: make([]byte, 16)},
				{TickMs: next - 86_400_000, SinceMs: next - 90_000_000, Reason: fsm.ReasonError, Error: "no such type"},
			}},
			"unowned":        {Name: "unowned", Plan: plan, Version: 6, Paused: true, NextMs: next},
			"test.main.none": {Name: "test.main.none", Plan: ofPack, Owner: "bob", Version: 7, NextMs: next},
		},
	}
}

// FakeLimits records the last change.
type FakeLimits struct {
	Keys map[string]*fsm.Limit
	Last string
	Err  error
}

func (f *FakeLimits) TypeLimits() []fsm.LimitUse {
	return []fsm.LimitUse{
		{Type: "shop.*", Limit: 5, Rate: &fsm.Rate{Tasks: 10, PerMs: 30_000}, Running: 2, Pending: 7, ChangedMs: 1000, ChangedBy: "ann"},
		{Type: "test.main.add", Paused: true},
	}
}

func (f *FakeLimits) KeyLimit(key string) *fsm.Limit { return f.Keys[key] }

func (f *FakeLimits) PutLimit(ctx context.Context, l *fsm.LimitPut) error {
	f.Last = fsm.ActorFrom(ctx).GetUser() + " sets " + l.String()
	return f.Err
}

func (f *FakeLimits) RemoveLimit(ctx context.Context, taskType string) error {
	f.Last = fsm.ActorFrom(ctx).GetUser() + " removes " + taskType
	return f.Err
}

// FakeWebhooks keeps webhooks in memory.
type FakeWebhooks struct {
	List    []*fsm.Webhook
	Refuses error // returned by Test
}

func (f *FakeWebhooks) Webhook(name string) *fsm.Webhook {
	i := slices.IndexFunc(f.List, func(w *fsm.Webhook) bool { return w.Name == name })
	if i < 0 {
		return nil
	}
	return f.List[i]
}

func (f *FakeWebhooks) Webhooks() []*fsm.Webhook { return f.List }

func (f *FakeWebhooks) Put(_ context.Context, name, url string, filter event.Filter, key []byte) error {
	if name == "full" {
		return fsm.ErrInvalid
	}
	text, _ := json.Marshal(filter)
	w := &fsm.Webhook{Name: name, Url: url, Filter: text, Sealed: key, Progress: &fsm.WebhookProgress{}}
	if old := f.Webhook(name); old != nil {
		w.Sealed = key
		if key == nil {
			w.Sealed = old.Sealed
		}
		f.List = slices.DeleteFunc(f.List, func(w *fsm.Webhook) bool { return w == old })
	}
	f.List = append(f.List, w)
	return nil
}

func (f *FakeWebhooks) Remove(_ context.Context, name string) error {
	if f.Webhook(name) == nil {
		return fsm.ErrNotFound
	}
	f.List = nil
	return nil
}

func (f *FakeWebhooks) Test(context.Context, *fsm.Webhook) (string, error) {
	if f.Refuses != nil {
		return "500 Internal Server Error", f.Refuses
	}
	return "200 OK", nil
}
