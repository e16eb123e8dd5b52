package commands

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/node/client"
	"pytasks/taskpacks/ids"
)

// listing returns a client for a node that has tasks and workflows with these ids, and lists one at a time. After
// a space, a task can have more fields, and a workflow its name.
func listing(t *testing.T, tasks, workflows []string) *client.Client {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		q, all, field := r.URL.Query(), tasks, "items"
		if r.URL.Path == "/workflows" {
			all, field = workflows, "workflows"
		}
		var matching []json.RawMessage
		for _, text := range all {
			id, more, _ := strings.Cut(text, " ")
			if r.URL.Path == "/task/"+id {
				fmt.Fprintf(w, `{"id":%q}`, id)
				return
			}
			if strings.HasPrefix(id, q.Get("id")) && (!q.Has("name") || q.Get("name") == more) {
				matching = append(matching, fmt.Appendf(nil, `{"id":%q,"custom_id":%t}`, id, more == "custom"))
			}
		}
		if strings.HasPrefix(r.URL.Path, "/task/") {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		page := map[string]any{}
		if matching = matching[len(q.Get("cursor")):]; len(matching) > 1 {
			matching, page["next_cursor"] = matching[:1], q.Get("cursor")+"x"
		}
		page[field] = matching
		_ = json.NewEncoder(w).Encode(page)
	}))
	t.Cleanup(node.Close)
	api, err := client.New(client.Options{Addrs: []string{node.URL}})
	if err != nil {
		t.Fatal(err)
	}
	return api
}

func TestFindTask(t *testing.T) {
	const first, second = "019b6f2e-0000-7000-8000-000000000001", "019b6f2f-0000-7000-8000-000000000002"
	retry, chosenV5 := ids.RetryID(first), ids.RetryID("no task has this id")
	api := listing(t, []string{
		"order-123", "12345", "019b6f2e-mine", "019b6f2f", first, second, retry + " custom", chosenV5 + " custom",
		"abcdef01-0000-4000-8000-000000000000 custom", "abcdef02-0000-7000-8000-000000000000 custom",
	}, nil)
	for text, want := range map[string]string{
		"019b6f2e":   first, // the chosen id that begins alike does not count
		"019b6f2f-0": second,
		retry[:16]:   retry,
		"019b6f2f":   "019b6f2f", // an exact match wins
		"order-12":   "order-12",
		"1234":       "1234",
		"019b6f2e-m": "019b6f2e-m",
		"abcdef01":   "abcdef01",
		"abcdef02":   "abcdef02",
		chosenV5[:8]: chosenV5[:8],
		"a b?#%":     "a b?#%",
		"019b":       "more than one",
		"":           "not the id",
		"..":         "not the id",
		"12345/logs": "not the id",
	} {
		got, err := FindTask(t.Context(), api, text)
		if err == nil && got != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestResolveWorkflow(t *testing.T) {
	const first, second = "019b6f2e-0000-7000-8000-000000000000", "019c0000-0000-7000-8000-000000000000"
	const third, longName = "019d0000-0000-7000-8000-000000000000", "a-name-that-is-as-long-as-an-id-1234"
	api := listing(t, nil, []string{first + " nightly", second + " 019b", third + " " + longName})
	for text, want := range map[string]string{
		"nightly": first, "019b6": first, "019b": second, longName: third, third: third,
		"night": "there is no workflow", "": "there is no workflow",
	} {
		got, err := resolveWorkflow(t.Context(), api, text)
		if err == nil && got != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}
