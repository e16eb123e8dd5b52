package apitest

import (
	"context"
	"io"
	"sync"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// fakeTasks is a queue in memory. Submitted tasks stay pending. Tests can replace each method with
// a func.
type fakeTasks struct {
	Mu             sync.Mutex
	Submits        []*fsm.Submit
	Tasks          map[string]*fsm.Task
	Filter         fsm.Filter
	Consistency    rest.Consistency
	StoredFailures fsm.Failures

	OnSubmit func(context.Context, *fsm.Submit) (*fsm.Outcome, error)
	Again    func(*fsm.Submit) (*fsm.Outcome, error)
	OnCancel func(context.Context, string) (*fsm.Outcome, error)
	OnDelete func(context.Context, string) error
	OnTask   func(context.Context, string) (*fsm.Task, error)
	OnWait   func(context.Context, string) (*fsm.Task, error)
	Each     func(ctx context.Context, ids []string, out tasks.TaskReceiver) error
	OnList   func(fsm.Filter) (fsm.Page, error)
	OnCount  func(fsm.Filter) (fsm.StatusCounts, error)
	OnBlob   func(*fsm.Blob) (io.ReadCloser, error)
	result   func(*fsm.Task) (io.ReadCloser, error)
	OnLog    func(id string, follow bool, out func([]byte) error) error
	OnItems  func(id string, follow bool, out func(uint32, []byte) error) (*fsm.Task, error)
	OnStack  func(id string) ([]byte, *fsm.Task, error)
}

func (f *fakeTasks) Submit(ctx context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	if f.OnSubmit != nil {
		return f.OnSubmit(ctx, s)
	}
	f.Mu.Lock()
	defer f.Mu.Unlock()
	f.Submits = append(f.Submits, s)
	return &fsm.Outcome{Ids: tasks.IDsOf(s.Tasks), Status: fsm.Status_PENDING}, nil
}

func (f *fakeTasks) Repeated(_ context.Context, s *fsm.Submit) (*fsm.Outcome, error) {
	if f.Again == nil {
		return nil, nil
	}
	return f.Again(s)
}

func (f *fakeTasks) Cancel(ctx context.Context, id string) (*fsm.Outcome, error) {
	return f.OnCancel(ctx, id)
}

func (f *fakeTasks) Delete(ctx context.Context, id string) error { return f.OnDelete(ctx, id) }

func (f *fakeTasks) Task(ctx context.Context, id string, c rest.Consistency) (*fsm.Task, error) {
	f.Consistency = c
	if f.OnTask != nil {
		return f.OnTask(ctx, id)
	}
	if t := f.Tasks[id]; t != nil {
		return t, nil
	}
	return nil, fsm.ErrNotFound
}

func (f *fakeTasks) Wait(ctx context.Context, id string) (*fsm.Task, error) { return f.OnWait(ctx, id) }

func (f *fakeTasks) WaitEach(ctx context.Context, ids []string, out tasks.TaskReceiver) error {
	return f.Each(ctx, ids, out)
}

func (f *fakeTasks) List(_ context.Context, filter fsm.Filter, c rest.Consistency) (fsm.Page, error) {
	f.Filter, f.Consistency = filter, c
	if f.OnList == nil {
		return fsm.Page{}, nil
	}
	return f.OnList(filter)
}

func (f *fakeTasks) Count(_ context.Context, filter fsm.Filter, c rest.Consistency) (fsm.StatusCounts, error) {
	f.Filter, f.Consistency = filter, c
	return f.OnCount(filter)
}

func (f *fakeTasks) Failures(_ context.Context, filter fsm.Filter, c rest.Consistency) (fsm.Failures, error) {
	f.Filter, f.Consistency = filter, c
	return f.StoredFailures, nil
}

func (f *fakeTasks) Log(_ context.Context, id string, follow bool, out func([]byte) error) error {
	return f.OnLog(id, follow, out)
}

func (f *fakeTasks) Items(
	_ context.Context, id string, follow bool, out func(uint32, []byte) error,
) (*fsm.Task, error) {
	return f.OnItems(id, follow, out)
}

func (f *fakeTasks) Stack(_ context.Context, id string) ([]byte, *fsm.Task, error) {
	return f.OnStack(id)
}

func (f *fakeTasks) Blob(_ context.Context, b *fsm.Blob) (io.ReadCloser, error) { return f.OnBlob(b) }

func (f *fakeTasks) Result(_ context.Context, t *fsm.Task) (io.ReadCloser, error) { return f.result(t) }

func (f *fakeTasks) NodeName(number uint32) string {
	return map[uint32]string{1: "ada", 2: "bob"}[number]
}

func (f *fakeTasks) Counts() fsm.Counts {
	var c fsm.Counts
	c.Tasks[fsm.Status_SUCCESS] = 7
	return c
}

// Last returns the newest submitted task.
func (f *fakeTasks) Last(t *testing.T) *fsm.NewTask {
	t.Helper()
	if len(f.Submits) == 0 {
		t.Fatal("nothing was submitted")
	}
	return f.Submits[len(f.Submits)-1].Tasks[0]
}

type FakeCatalog struct {
	StoredSpecs []*taskpacks.Spec
	ByKey       map[string]*taskpacks.Spec

	Release       string                                // of all task types
	Others        map[string]map[string]*taskpacks.Spec // other releases, with their task types
	newer         map[string]string                     // newest scripts by user
	StoredVersion uint64
}

func (f *FakeCatalog) NewerScript(_, release, user string) string {
	if f.newer[user] == release {
		return ""
	}
	return f.newer[user]
}

func (f *FakeCatalog) Specs() []*taskpacks.Spec { return f.StoredSpecs }
func (f *FakeCatalog) Version() uint64          { return f.StoredVersion }
func (f *FakeCatalog) Installed() uint64        { return 10 * f.StoredVersion }

func (f *FakeCatalog) Spec(name string) (*taskpacks.Spec, string, bool) {
	s, ok := f.ByKey[name]
	return s, f.Release, ok
}

func (f *FakeCatalog) SpecIn(name, release string) (*taskpacks.Spec, bool) {
	return f.Others[release][name], f.Others[release] != nil
}

func NewCatalog() *FakeCatalog {
	params := func(kind taskpacks.Kind, names ...string) (list []taskpacks.Param) {
		for _, name := range names {
			list = append(list, taskpacks.Param{Name: name, Type: taskpacks.Type{Kind: kind}, Required: true})
		}
		return list
	}
	number := &taskpacks.Type{Kind: taskpacks.KindFloat}
	c := &FakeCatalog{ByKey: map[string]*taskpacks.Spec{}, StoredSpecs: []*taskpacks.Spec{
		{Name: "test.main.add", Params: params(taskpacks.KindInt, "x", "y")},
		{Name: "test.main.echo", Params: params(taskpacks.KindAny, "value")},
		{Name: "test.main.hypot", Params: params(taskpacks.KindFloat, "x", "y"), Returns: number, Timeout: 90 * time.Second, MaxAttempts: 5},
		{Name: "test.main.none"},
		{Name: "test.main.secret", Params: params(taskpacks.KindInt, "x"), Protected: true},
	}}
	for _, s := range c.StoredSpecs {
		c.ByKey[s.Name] = s
	}
	return c
}

type FakeCluster struct {
	StoredStatus wire.ClusterStatus
	OnCatchUp    func(context.Context) error
	Checks       []wire.Check
	OnRemove     func(name string, force bool) error
	OnDrain      func(name string, timeout time.Duration, force bool) error
	OnResume     func(name string) error
	OnStepDown   func() (string, error)
	OnLabel      func(name string, labels map[string]*string, forget bool) error
	Missing      func(where string, needs fsm.Amounts) string // nil means that some node can run every task
}

func (f *FakeCluster) Status() wire.ClusterStatus                           { return f.StoredStatus }
func (f *FakeCluster) StatusWithReports(context.Context) wire.ClusterStatus { return f.StoredStatus }
func (f *FakeCluster) WhyNoNode(where string, needs fsm.Amounts) string {
	if f.Missing != nil {
		return f.Missing(where, needs)
	}
	return ""
}
func (f *FakeCluster) Ready() []wire.Check               { return f.Checks }
func (f *FakeCluster) CatchUp(ctx context.Context) error { return f.OnCatchUp(ctx) }
func (f *FakeCluster) Remove(_ context.Context, nameOrID string, force bool) error {
	return f.OnRemove(nameOrID, force)
}
func (f *FakeCluster) Drain(_ context.Context, name string, timeout time.Duration, force bool) error {
	return f.OnDrain(name, timeout, force)
}
func (f *FakeCluster) Label(_ context.Context, name string, labels map[string]*string, forget bool) error {
	return f.OnLabel(name, labels, forget)
}
func (f *FakeCluster) Resume(_ context.Context, name string) error { return f.OnResume(name) }
func (f *FakeCluster) StepDown(context.Context) (string, error)    { return f.OnStepDown() }
