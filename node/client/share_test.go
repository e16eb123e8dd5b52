package client

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestEveryRequestHasTheShareOfAGPU(t *testing.T) {
	bodies := make(chan string, 10)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			body, _ := io.ReadAll(r.Body)
			bodies <- string(body)
		}
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, "{}")
	}))
	defer server.Close()
	c, err := New(Options{Addrs: []string{server.URL}})
	if err != nil {
		t.Fatal(err)
	}
	task := Submission{Type: "a.main.b", GPUShare: 0.25}
	c.Submit(t.Context(), &task, "")
	c.SubmitBatch(t.Context(), []Submission{task}, "")
	c.SetSchedule(t.Context(), &Schedule{Name: "s", Task: &task})
	if len(bodies) != 3 {
		t.Fatalf("got %d requests, want 3", len(bodies))
	}
	for range 3 {
		if got := <-bodies; !strings.Contains(got, `"gpu":0.25`) || !strings.Contains(got, `"a.main.b"`) {
			t.Errorf("got the body %s, want the type and the share", got)
		}
	}
}

func TestStructThatEmbedsASubmissionKeepsItsFields(t *testing.T) {
	got, err := json.Marshal(struct {
		Submission
		Note string
	}{Note: "kept"})
	if err != nil || !strings.Contains(string(got), "kept") {
		t.Errorf("got %s, %v, want the field Note", got, err)
	}
}
