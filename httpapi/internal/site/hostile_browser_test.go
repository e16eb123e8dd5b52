package site_test

import (
	"crypto/sha256"
	"encoding/hex"
	"net/http/httptest"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/httpapi/internal/test/apitest"
	"pytasks/node/test/browser"
)

// TestHostileValues: administrators look at arguments and results of tasks that less trusted users
// wrote. Such values must not add elements to the page, or make it send requests.
func TestHostileValues(t *testing.T) {
	files := apitest.NewFiles()
	huge := strings.Repeat("x", 6<<20)
	digest := sha256.Sum256([]byte(huge))
	files.Content[digest] = huge
	s := apitest.New(apitest.WithFiles(files), func(o *httpapi.Options) { o.LoopbackOnly = true })
	key := fsm.Key{1}
	s.Tasks.Tasks["t"] = &fsm.Task{
		Key: key[:], Type: "test.main.echo", Status: fsm.Status_SUCCESS, Attempt: 1,
		Files: []*fsm.File{{Name: "huge.png", Type: "image/png", Blob: &fsm.Blob{Digest: digest[:], Size: int64(len(huge))}}},
		Args: []byte(`{"small": {"$file": "` + hex.EncodeToString(digest[:]) + `", "name": "huge.png", "type": "image/png", "size": 1},
			"element": {"$file": "../../../snapshot?", "type": "image/png", "size": 1,
			"name": {"tag": "b", "props": {"id": "injected", "innerHTML": ["<i>"]}, "children": []}},
			"no text": {"$file": "x", "name": {"toString": 1}, "size": {"valueOf": 1}}}`),
		Result: []byte(`"<img id=injected src=x>"`),
	}
	s.Tasks.OnLog = func(_ string, _ bool, out func([]byte) error) error {
		return out([]byte("<b id=injected>" + strings.Repeat("\x1b[1mA\x1b[0mB", 2000) + "end\n"))
	}
	server := httptest.NewServer(s)
	defer server.Close()
	p := browser.Open(t)
	p.Goto(server.URL + "/#task/t")
	p.Until(`document.querySelector(".log")?.innerText.startsWith("<b id=injected>AB")`)
	p.Until(`document.querySelector("main").innerText.includes("../../../snapshot?")`)
	p.Until(`document.querySelector("img")?.alt.endsWith("It is too large.")`)
	if p.Eval(`document.querySelectorAll("#injected, main i").length`) != "0" {
		t.Errorf("the page has elements that the task describes: %s", p.Eval(`document.querySelector("main").innerHTML`))
	}
	if n := p.Eval(`document.querySelectorAll(".log span").length`); len(n) > 3 {
		t.Errorf("a line of the log has %s elements, which can make the browser stop responding", n)
	}
	command := p.Eval(`import("./ui/0/pages/run/calls.js").then(({ commandLine }) => commandLine({
		type: "test.main.echo", schema: { properties: { x: { type: "string" } } }, args: { x: "\x1b[201~\x03reboot\n" }, options: {},
	}))`)
	if strings.ContainsAny(command, "\x1b\x03\n") || !strings.Contains(command, "reboot") {
		t.Errorf("the command to copy is %q, with which a task can control a terminal", command)
	}
	for _, r := range p.Requests() {
		if strings.Contains(r.URL, "/snapshot") {
			t.Errorf("the task made the page request %s", r.URL)
		}
	}
}
