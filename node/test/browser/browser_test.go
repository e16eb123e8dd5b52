package browser

import (
	"image/png"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// serve starts a server with some HTML pages, by path, and returns its address.
func serve(t *testing.T, pages map[string]string) string {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		page, ok := pages[r.URL.Path]
		if !ok {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "text/html; charset=utf-8")
		_, _ = io.WriteString(w, page)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// TestInput checks that clicks, typed text and dropped files reach the page like those of a real user.
func TestInput(t *testing.T) {
	p := Open(t)
	p.Goto(serve(t, map[string]string{"/": `<!doctype html><title>t</title><link rel="icon" href="data:,">
		<div style="height: 3000px"></div>
		<input id="name" aria-label="Name" value="old"><input id="day" type="date"><select id="kind"><option value="1">one<option value="2">two</select>
		<button aria-label="Run">▶</button>
		<div id="target" style="height: 100px">drop here</div>
		<script>
			const log = (text) => document.body.append(text + "; ");
			document.querySelector("button").onclick = (e) => log("click " + e.isTrusted);
			document.querySelector("#name").oninput = (e) => log("typed " + e.isTrusted + " " + e.target.value);
			document.onkeydown = (e) => { if (e.key !== "Tab") log("key " + (e.ctrlKey ? "Control+" : "") + e.key) };
			target.ondragover = (e) => e.preventDefault();
			target.ondrop = async (e) => {
				e.preventDefault();
				for (const entry of [...e.dataTransfer.items].map((i) => i.webkitGetAsEntry())) {
					if (entry.isFile) log("file " + await new Promise((done) => entry.file(async (f) => done(f.name + " " + await f.text()))));
					else entry.createReader().readEntries((found) => log("folder " + entry.name + " with " + found.map((f) => f.name)));
				}
			};
			setTimeout(() => log("asked " + confirm("sure?")));
		</script>`}))
	shows := func(text string) {
		t.Helper()
		p.Until(`document.body.innerText.includes(` + "`" + text + "`" + `)`)
	}
	shows("asked true")
	p.ClickNamed("button", "Run")
	shows("click true")
	p.Fill("#name", "ann")
	shows("typed true ann")
	p.FillNamed("textbox", "Name", "bob")
	shows("typed true bob")
	p.Fill("#day", "2026-01-31")
	p.Fill("#kind", "two")
	if got, want := p.Eval(`day.value + " " + kind.value`), "2026-01-31 2"; got != want {
		t.Errorf("the fields have %s, want %s", got, want)
	}
	p.Press("Control+k")
	shows("key Control+k")
	p.Click("#name")
	p.Press("Tab")
	if got := p.Eval(`document.activeElement.id`); got != "day" {
		t.Errorf("Tab moves the focus to %q, want day", got)
	}

	folder := filepath.Join(t.TempDir(), "pack")
	file := filepath.Join(folder, "task.py")
	if err := os.Mkdir(folder, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte("code"), 0o644); err != nil {
		t.Fatal(err)
	}
	p.Drop("#target", file, folder)
	shows("file task.py code")
	shows("folder pack with task.py")
	p.CheckConsoleAndRequests()
}

// TestUnreachable checks that a test cannot click where a user cannot.
func TestUnreachable(t *testing.T) {
	p := Open(t)
	p.Goto(serve(t, map[string]string{"/": `<!doctype html>
		<button id="covered">a</button><div style="position: fixed; inset: 0 0 50% 0"></div>
		<div style="position: fixed; bottom: 0"><button id="disabled" disabled>b</button><button id="hidden" style="visibility: hidden">c</button></div>`}))
	for id, want := range map[string]string{"covered": "is covered by <div", "disabled": "is disabled", "hidden": "is hidden"} {
		at := must(p, callOn[point](p.object("document.getElementById('"+id+"')"), clickPoint))
		if !strings.HasPrefix(at.Problem, want) {
			t.Errorf("#%s %s, want %s", id, at.Problem, want)
		}
	}
}

// TestClickOnMovedElement lets the page put another button below the mouse, as a late answer of the
// server can.
func TestClickOnMovedElement(t *testing.T) {
	p := Open(t)
	p.Goto(serve(t, map[string]string{"/": `<!doctype html><style>button { width: 100px }</style>
		<button id="late" hidden>late</button><button id="wanted">wanted</button>
		<script>
			const clicked = [];
			wanted.onmousemove = () => { late.hidden = false };
			document.onclick = (e) => clicked.push(e.target.id);
		</script>`}))
	p.Click("#wanted")
	p.Click("#late")
	if got, want := p.Eval(`clicked.join(" ")`), "wanted late"; got != want {
		t.Errorf("the page got clicks on %q, want %q", got, want)
	}
}

// TestNetwork checks which requests and console messages are recorded.
func TestNetwork(t *testing.T) {
	p := Open(t)
	address := serve(t, map[string]string{
		"/":     `<!doctype html><link rel="icon" href="data:,"><h1>Start</h1><script>fetch("/data").then((r) => r.text()).then((x) => document.body.append(x))</script>`,
		"/data": strings.Repeat("x", 10_000),
	})
	load := p.MeasureLoad(address+"/", `document.body.innerText.includes("xxx")`)
	if load.Requests != 2 || load.Bytes < 10_000 || load.Bytes > 11_000 || load.FirstPaint <= 0 {
		t.Errorf("got %+v, want 2 requests with little more than 10,000 bytes", load)
	}
	p.CheckConsoleAndRequests()

	p.Eval(`fetch("/missing").then((r) => r.text())`)
	requests := p.Requests()
	if got := requests[len(requests)-1].Status; got != 404 {
		t.Errorf("got the status %d, want 404", got)
	}
	if got := p.Messages(); len(got) != 1 {
		t.Errorf("got the messages %q, want one for the failed request", got)
	}
	p.Eval(`console.log("fine"); console.warn("careful"); setTimeout(() => { throw new Error("broken") }); new Promise((done) => setTimeout(done))`)
	if got := p.Messages(); len(got) != 2 || !strings.Contains(got[0], "careful") || !strings.Contains(got[1], "broken") {
		t.Errorf("got the messages %q, want the warning and the exception", got)
	}
}

// TestScreenshot checks that a screenshot shows the whole page, in the preferred color scheme.
func TestScreenshot(t *testing.T) {
	t.Setenv("PYTASKS_TEST_SCREENSHOTS", t.TempDir())
	p := Open(t)
	p.Viewport(360, 700, true)
	p.ColorScheme("dark")
	p.Goto(serve(t, map[string]string{"/": `<!doctype html><meta name="viewport" content="width=device-width">
		<style>body { margin: 0; height: 2000px } @media (prefers-color-scheme: dark) { body { background: #123456 } }</style>`}))
	p.Screenshot("long")
	file, err := os.Open(filepath.Join(os.Getenv("PYTASKS_TEST_SCREENSHOTS"), "long.png"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	picture, err := png.Decode(file)
	if err != nil {
		t.Fatal(err)
	}
	if size := picture.Bounds().Size(); size.X != 360 || size.Y != 2000 {
		t.Errorf("the picture has %v pixels, want 360×2000", size)
	}
	if r, g, b, _ := picture.At(100, 1900).RGBA(); r>>8 != 0x12 || g>>8 != 0x34 || b>>8 != 0x56 {
		t.Errorf("the page has the color %x %x %x, want 12 34 56", r>>8, g>>8, b>>8)
	}
}
