package httpapi_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/access"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/tasks"
	"pytasks/httpapi/internal/test/apitest"
)

// discard is a ResponseWriter that does nothing, so that benchmarks measure only the handler.
type discard struct{ header http.Header }

func (d *discard) Header() http.Header         { return d.header }
func (d *discard) Write(b []byte) (int, error) { return len(b), nil }
func (d *discard) WriteHeader(int)             {}

func benchmark(b *testing.B, s *apitest.Setup, method, target, body string) {
	b.ReportAllocs()
	w := &discard{http.Header{}}
	reader := strings.NewReader(body)
	r, _ := http.NewRequest(method, target, nil)
	r.Header.Set("Content-Type", "application/json")
	r.Body = io.NopCloser(reader)
	r.ContentLength = int64(len(body))
	for b.Loop() {
		reader.Reset(body)
		clear(w.header)
		s.Raw.ServeHTTP(w, r)
	}
}

func benchSetup() *apitest.Setup {
	s := apitest.New()
	s.Tasks.OnSubmit = func(_ context.Context, sub *fsm.Submit) (*fsm.Outcome, error) {
		return &fsm.Outcome{Ids: tasks.IDsOf(sub.Tasks), Status: fsm.Status_PENDING}, nil
	}
	return s
}

func BenchmarkSubmit(b *testing.B) {
	benchmark(b, benchSetup(), "POST", "/task", `{"type":"test.main.add","args":{"x":1,"y":2}}`)
}

// BenchmarkParse is the part of BenchmarkSubmit that reads and checks the task.
func BenchmarkParse(b *testing.B) {
	b.ReportAllocs()
	by := (&admit.Rules{MaxArgs: 64 << 20, Catalog: apitest.NewCatalog()}).For(&access.Sender{Caller: access.AnonymousRead.Principal()})
	body := []byte(`{"type":"test.main.add","args":{"x":1,"y":2},"priority":5,"tags":["a"]}`)
	for b.Loop() {
		request := admit.ReadTask(body)
		if p := by.NewTask(b.Context(), &request, new(fsm.NewTask)); p != nil {
			b.Fatal(p)
		}
	}
}

func BenchmarkBatch100(b *testing.B) {
	benchmark(b, benchSetup(), "POST", "/tasks/batch", apitest.BatchOf(100, `{"type":"test.main.add","args":{"x":1,"y":2}}`))
}

func BenchmarkGet(b *testing.B) {
	s := benchSetup()
	key := fsm.NewKey(time.Now())
	s.Tasks.Tasks[key.String()] = &fsm.Task{
		Key: key[:], Type: "test.main.add", Args: []byte(`{"x":1,"y":2}`), Status: fsm.Status_SUCCESS, Result: []byte("3"),
		Attempt: 1, NodeBoot: &fsm.NodeBoot{Node: 1}, CreatedMs: apitest.Created, StartedMs: apitest.Created, FinishedMs: apitest.Created,
	}
	benchmark(b, s, "GET", "/task/"+key.String(), "")
}

// BenchmarkDescribe writes the OpenAPI document with 300 task types. A node does this once for each
// change of the catalog.
func BenchmarkDescribe(b *testing.B) {
	b.ReportAllocs()

	catalog := apitest.NewCatalog()
	hypot := *catalog.ByKey["test.main.hypot"]
	for i := range 300 {
		hypot.Name = fmt.Sprintf("pack%d.main.f%d", i/10, i)
		spec := hypot
		catalog.StoredSpecs = append(catalog.StoredSpecs, &spec)
	}
	s := apitest.New(func(o *httpapi.Options) { o.Catalog = catalog })
	size := 0
	for b.Loop() {
		catalog.StoredVersion++
		size = len(s.Document("/openapi.json"))
	}
	b.ReportMetric(float64(size), "bytes")
}

func BenchmarkOpenAPI(b *testing.B) { benchmark(b, benchSetup(), http.MethodGet, "/openapi.json", "") }
