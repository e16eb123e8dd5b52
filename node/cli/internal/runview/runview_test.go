package runview

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/cli/internal/term"
	"pytasks/node/client"
)

func wantLines(t *testing.T, m *Meter, width int, want ...string) {
	t.Helper()
	if got := m.Lines(width); !slices.Equal(got, want) {
		t.Errorf("with %d columns: got %q, want %q", width, got, want)
	}
}

func TestMeter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewMeter("search-3fa2c1d0", 200)
		wantLines(t, m, 100, "search-3fa2c1d0 [....................] 0/200")
		time.Sleep(22300 * time.Millisecond)
		for i := range 92 {
			m.Count(i < 2, false)
		}
		m.running = 9
		const text = "92/200, 2 failed, 9 running, 4.1/s, 26 s left"
		wantLines(t, m, 100, "search-3fa2c1d0 [#########...........] "+text)
		wantLines(t, m, 74, "search-3fa2c1d0 [####......] "+text)
		wantLines(t, m, 65, "search-3fa2c1d0 "+text)
		wantLines(t, m, 50, text)

		time.Sleep(stallAfter)
		if got, want := m.LastLine(100), "search-3fa2c1d0 [#########...........] 92/200, 2 failed in 27 s"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestReusedResultsAreNoRate(t *testing.T) {
	m := NewMeter("a", 2)
	m.Count(false, true)
	wantLines(t, m, 100, "a [##########..........] 1/2, 1 reused")
}

func TestWideName(t *testing.T) {
	if got := NewMeter("実験の名前", 1).Lines(30)[0]; term.Columns(got) != 30 || len([]rune(got)) != 25 {
		t.Errorf("got %q, want 30 columns", got)
	}
}

func TestOutputBelowTheBar(t *testing.T) {
	m := NewMeter("a", 1)
	fmt.Fprint(m, "1\n2\n3\r\n\x1b[31m4\x1b[0m\n5\tfive\n10%\r20%")
	wantLines(t, m, 5, "a 0/1", "  2", "  3", "  4", "  5 five", "  20%")
	m.ClearOutput()
	wantLines(t, m, 5, "a 0/1")
}

func clientOf(t *testing.T, handler http.HandlerFunc) *client.Client {
	node := httptest.NewServer(handler)
	t.Cleanup(node.Close)
	api, err := client.New(client.Options{Addrs: []string{node.URL}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(api.Close)
	return api
}

func TestUpload(t *testing.T) {
	m := NewMeter("a", 1)
	api := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		wantLines(t, m, 30, "a 0/1, uploading 0.5/2.0 MB")
		fmt.Fprint(w, "{}")
	})
	err := m.Upload(t.Context(), 2e6, func(ctx context.Context) (err error) {
		for range 2 { // a repeated request counts once
			_, err = api.Submit(ctx, &client.Submission{Type: strings.Repeat("x", 5e5)}, "")
		}
		return err
	})
	if wantLines(t, m, 5, "a 0/1"); err != nil || m.UploadTime() == 0 {
		t.Errorf("got %v after %v, want an upload that took some time", err, m.UploadTime())
	}
}

func TestWatchSaysWhyNothingMoves(t *testing.T) {
	for want, handler := range map[string]http.HandlerFunc{
		"a waits: needs 1 GPU":     func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"pending_reason":"needs 1 GPU"}`) },
		"a waits: no node answers": func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) },
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			m, got := NewMeter("a", 1), ""
			m.moved = m.moved.Add(-stallAfter)
			ctx, stop := context.WithTimeout(t.Context(), time.Minute)
			defer stop()
			m.Watch(ctx, clientOf(t, handler), func(line string) {
				got = line
				stop()
			})
			if got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestTexts(t *testing.T) {
	for _, test := range [][2]string{
		{Seconds(0.0004), "0 s"}, {Seconds(0.25), "0.25 s"}, {Seconds(9.7), "9.7 s"}, {Seconds(59.7), "1:00"},
		{Seconds(7500), "2:05:00"}, {Rate(123.4), "123/s"}, {Rate(0.05), "3.0/min"},
		{Counts(wire.RunCounts{}), ""},
		{Counts(wire.RunCounts{Done: 3, Running: 1}), "3 finished, 1 running"},
		{Counts(wire.RunCounts{Total: 9, Done: 3, Reused: 2, Failed: 1}), "4/9, 1 failed, 2 reused"},
		{Usage(&wire.Usage{Phases: wire.Phases{Importing: 7, Computing: 1}}).Phases, "importing 7.0 s, computing 1.0 s"},
	} {
		if test[0] != test[1] {
			t.Errorf("got %q, want %q", test[0], test[1])
		}
	}
}

func TestPreviewOf(t *testing.T) {
	const call = `"type":"p.call.f","args":{"workers":"w","call":"37","data":{}}`
	for text, want := range map[string]Preview{
		call + `,"result":{"value":"38","data":{}}`:      {Args: "37", Result: "38"},
		call + `,"error":{"exception":{"call":"f(41)"}}`: {Args: "37", Result: "(a pickle)", Failed: "f(41)"},
		call + `,"error":{"exception":[]}`:               {Args: "37", Result: "(a pickle)"},

		`"type":"p.main.f","args":{"workers":"w","call":"37"}`: {},
		`"type":"exec.call.ls","args":{"command":"ls"}`:        {},
	} {
		var task wire.Task
		if err := json.Unmarshal([]byte("{"+text+"}"), &task); err != nil {
			t.Fatal(err)
		}
		if got, ok := PreviewOf(&task); got != want || ok != (want != Preview{}) {
			t.Errorf("%s: got %+v and %t, want %+v", text, got, ok, want)
		}
	}
}
