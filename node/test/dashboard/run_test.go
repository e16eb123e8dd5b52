package dashboard

import (
	"flag"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pytasks/httpapi/wire"
	"pytasks/node/config"
	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// TestRun follows a run from the overview to its tasks, cancels it and retries it. Its name has markup,
// and the characters that divide an address.
func TestRun(t *testing.T) {
	harness.NeedPython(t)
	const name = `<img src=x> 50% a?b#c&d`
	u := newUser(t)
	ps := startCluster(t, nil, []string{"--cpus", "1", "--python", libraries.Python()})
	p, inRun := ps[0], `"run":`+quote(name)
	u.Goto(p.URL + "/#runs")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("There are no runs yet.")
	readPreviews(u, p)

	p.RunTask("test.main.echo", `{"value":"of no run"}`)
	p.RunTask("test.main.add", `{"x":1,"y":2}`, inRun, `"calls":5`)
	p.RunTask("test.main.fail", `{"message":"<i>out of paper</i>"}`, inRun)
	long := p.Submit(harness.SleepTask(time.Hour, inRun))
	p.Request(http.StatusOK, http.MethodPut, "/runs/"+url.PathEscape(name), `{"total":10}`)
	u.ClickNamed("link", "Runs")
	u.sees(name, "5 of 10 calls done, 1 running, 1 failed", "Usage by user")
	u.seesNoMarkup()
	u.ClickNamed("link", "Overview")
	u.sees("Unfinished runs")
	u.ClickNamed("link", name)
	u.sees("1 running", "3 waiting", `test.main.fail(message="<i>out of paper</i>")`, "Whole run")
	u.seesNoMarkup()

	zoomAndMove(u)
	u.Until(`(` + pointAt + `)(0.9, "pointermove") || document.querySelector("[role=tooltip]").innerText.includes("test.main.sleep")`)
	u.Eval(`(` + pointAt + `)(0.9, "pointerdown"), (` + pointAt + `)(0.9, "click")`)
	u.sees(long, "Running for")
	u.ClickNamed("link", name)

	u.ClickNamed("button", "Cancel")
	u.ClickNamed("button", "Cancel the run")
	u.Until(`document.querySelector("h1 .badge").innerText === "Cancelled"`)
	u.ClickNamed("button", "Retry")
	u.ClickNamed("button", "Retry the run")
	u.sees("2 tasks retried.", "1 running")

	u.ClickNamed("link", "Show its tasks")
	u.sees("Only tasks of the run "+name, "x=1, y=2")
	u.Until(`!document.body.innerText.includes("of no run")`)
	u.seesNoMarkup()
	u.CheckConsoleAndRequests()
}

func TestSubmittedProgram(t *testing.T) {
	harness.NeedPython(t)
	u := newUser(t)
	ps := startCluster(t, nil, []string{"--cpus", "1"})
	submit(t, ps[0], "--run", "study", `echo '<i>so far</i>' | tee '<img src=x>'; $PYTASKS_SAVE; echo saved >&2; sleep 1000`)
	u.Goto(ps[0].URL + "/#runs/study")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.Until(`/<i>so far<.i>\s+saved/.test(document.querySelector("[role=log]")?.innerText)`)
	u.ClickNamed("button", "Cancel")
	u.ClickNamed("button", "Cancel the run")
	u.sees("Cancelled", "has written 1 file", "<img src=x>", "pytasks runs attach study")
	u.seesNoMarkup()
}

// hostileFiles writes pages and pictures whose scripts would note that they have run, and a log that grows.
const hostileFiles = `set -o pipefail; script='localStorage.ran = 1; fetch("/ran")'
echo "<b id=injected>page</b><script>$script</script><img src=x onerror='$script'>" | tee report.html > page.png
echo "$script" > code.js
echo "<svg xmlns='http://www.w3.org/2000/svg' width='40' height='30' onload='$script'><script>$script</script></svg>" > plot.svg
seq 100000 > loss.txt; printf 'a\0b' > model.pt
$PYTASKS_SAVE
python3 -c 'import sys, urllib.request; urllib.request.urlopen(sys.argv[1])' "$GATE"
echo the next line >> loss.txt; $PYTASKS_SAVE; sleep 1000`

func TestFilesOfRunningProgram(t *testing.T) {
	harness.NeedPython(t)
	u, gate := newUser(t), make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		select {
		case <-gate:
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(server.Close)
	ps := startCluster(t, nil, []string{"--cpus", "1"})
	submit(t, ps[0], "--run", "study", "--env", "GATE="+server.URL, hostileFiles)
	submit(t, ps[0], "--run", "later", "--after", "study", "echo '<i>later</i>'")
	u.Goto(ps[0].URL + "/#runs")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("waits for run study", "echo '<i>later</i>'")
	u.seesNoMarkup()

	u.ClickNamed("link", "study")
	u.sees("has written 6 files", "99999\n100000", "This is no text.")
	u.Until(`[...document.querySelectorAll(".saved pre")].some((pre) => pre.innerText.startsWith("<b id=injected>page</b><script>"))`)
	u.Until(`document.querySelector("img[alt='plot.svg']").naturalWidth === 40`)
	u.Until(`!document.querySelector(".saved pre:empty") && !document.body.innerText.includes("\n50000\n")`)
	u.Screenshot("run-files")
	close(gate)
	u.sees("100000\nthe next line")
	u.ClickNamed("button", "Show plot.svg large")
	u.Until(`document.querySelector("dialog img").naturalWidth === 40`)
	if got := u.Eval(`localStorage.ran || document.querySelector("#injected, main script, iframe, object")?.outerHTML || ""`); got != "" {
		t.Errorf("a file has become a part of the page: %s", got)
	}
	for _, r := range u.Requests() {
		if strings.HasSuffix(r.URL, "/ran") {
			t.Errorf("a file's script has requested %s", r.URL)
		}
	}

	var run wire.Run
	if err := ps[0].GetJSON("/runs/study", &run); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"report.html", "plot.svg", "code.js"} { // for a browser that opens the address itself
		request, _ := http.NewRequestWithContext(t.Context(), "GET", ps[0].URL+"/task/"+run.Program+"/saved?path="+name, nil)
		request.Header.Set("Authorization", "Bearer "+ps[0].Token)
		answer, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		h := answer.Header
		if answer.StatusCode != http.StatusOK || !strings.HasPrefix(h.Get("Content-Disposition"), "attachment") ||
			!strings.HasPrefix(h.Get("Content-Security-Policy"), "sandbox;") || strings.Contains(h.Get("Content-Type"), "script") {
			t.Errorf("%s: got %s with %v, want an attachment in a sandbox", name, answer.Status, h)
		}
	}
}

// submit submits a program from an empty folder.
func submit(t *testing.T, p *harness.Process, args ...string) {
	t.Helper()
	cmd := exec.Command(harness.Program(t), append([]string{
		"submit", "--addr", p.URL, "--token", p.Token, "--environment", "nodes", "--detach",
	}, args...)...)
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), "XDG_CACHE_HOME="+t.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

func (u user) seesNoMarkup() {
	u.t.Helper()
	if found := u.Eval(`document.querySelector("main img, main i")?.outerHTML || ""`); found != "" {
		u.t.Errorf("a user's text has become the element %s", found)
	}
}

// pointAt is a function that sends an event of the mouse to the timeline's first row, at a fraction of its width.
const pointAt = `(fraction, type, more) => {
	const canvas = document.querySelector("canvas"), { left, top, width } = canvas.getBoundingClientRect();
	const where = { clientX: left + fraction * width, clientY: top + 2, pointerId: 1, cancelable: true, ...more };
	canvas.dispatchEvent(type === "wheel" ? new WheelEvent(type, where) : new PointerEvent(type, where));
}`

// zoomAndMove zooms into the end of the timeline, drags it to the beginning, and shows the whole run again.
func zoomAndMove(u user) {
	const fromZero = `document.querySelector("canvas").ariaLabel.includes("from 0 s")`
	u.Eval(`(` + pointAt + `)(0.9, "wheel", { deltaY: -200 })`)
	u.Until(`!` + fromZero)
	u.Until(`performance.getEntriesByType("resource").some(({ name }) => /timeline.*from=/.test(name))`)
	u.Eval(`(` + pointAt + `)(0, "pointerdown"), (` + pointAt + `)(1, "pointermove", { buttons: 1 })`)
	u.Until(fromZero)
	u.ClickNamed("button", "Whole run")
	u.Until(`[...document.querySelectorAll("button:disabled")].some((button) => button.innerText === "Whole run")`)
}

// TestAnonymousRun: a user who is signed in finds the run of a program without a token, and its tasks.
func TestAnonymousRun(t *testing.T) {
	harness.LeaveToTestAll(t)
	u := newUser(t)
	ps := harness.StartCluster(t, 1)
	ps[0].RunTask("test.main.add", `{"x":1,"y":2}`, `"run":"sums"`)
	u.Goto(ps[0].URL + "/#signin?to=runs")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("Anonymous", config.FirstUser)
	u.ClickNamed("link", "sums")
	u.sees("1 of 1 call done", "Whole run")
	u.ClickNamed("link", "Show its tasks")
	u.sees("x=1, y=2")
	u.CheckConsoleAndRequests()
	u.Goto(ps[0].URL + "/#runs/sums") // as the program prints it
	u.sees("1 of 1 call done")
}

// TestRunWithGPU: the pages of a run and of its task say what it has used of a card.
func TestRunWithGPU(t *testing.T) {
	harness.LeaveToTestAll(t)
	t.Setenv("PATH", harness.NewMockGPUs(t).Path())
	u := newUser(t)
	ps := harness.StartCluster(t, 1, "--gpus", "1")
	id := ps[0].Submit(harness.SleepTask(200*time.Millisecond, `"run":"cards","gpu":0.25`))
	ps[0].WaitSucceeded(id, time.Minute)
	u.Goto(ps[0].URL + "/#runs/cards")
	u.sees("GPU time", "cards 60 % busy", "Peak memory of a GPU")
	u.Goto(ps[0].URL + "/#task/" + id)
	u.sees("0.25 GPUs", "cards 60 % busy")
	u.CheckConsoleAndRequests()
}

// TestRunWithLostNodes opens the page of a run before the run exists. The counts and the timeline follow
// it after the leader is killed, and after the node that serves the page is.
func TestRunWithLostNodes(t *testing.T) {
	harness.LeaveToTestAll(t)
	u := newUser(t)
	ps := startCluster(t, nil, nil, nil, nil)
	leader := ps.Leader()
	own, other := ps.Without(leader)[0], ps.Without(leader)[1]
	seesCall := func(n int) {
		t.Helper()
		const label = `(document.querySelector("canvas")?.ariaLabel || "")`
		before := u.Eval(label)
		other.Submit(`{"type":"test.main.add","args":{"x":1,"y":2},"run":"sums"}`)
		u.sees(fmt.Sprintf("%d of %[1]d call", n))
		u.Until(label + " !== " + quote(before))
	}
	u.Goto(own.URL + "/#runs/sums")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("There is no run with this name.")
	seesCall(1)
	leader.Kill()
	seesCall(2)
	leader.Start()
	leader.WaitReady()
	own.Kill()
	u.sees("does not answer", "2 of 2 calls done", "Whole run")
	own.Start()
	seesCall(3)
}

// runProgram runs a Python program in testdata/programs.
func runProgram(t *testing.T, p *harness.Process, name string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), libraries.Python(), "-B", name)
	cmd.Dir = t.TempDir()
	if err := os.CopyFS(cmd.Dir, os.DirFS("testdata/programs")); err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(os.Environ(), "PYTASKS_ADDR="+p.URL, "PYTASKS_TOKEN="+p.Token,
		"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// readPreviews looks at the tasks of an Executor. They show previews instead of pickles, and a failure names
// its call.
func readPreviews(u user, p *harness.Process) {
	runProgram(u.t, p, "shout.py")
	const noPickles = `!/workers|"data"|gAS|gAW/.test(document.querySelector("main").innerText)`

	u.ClickNamed("link", "Tasks")
	u.sees(`'<i>"é"</i>'`, `→ '<I>"É"</I>'`, "shout(617)")
	u.Until(noPickles)
	u.seesNoMarkup()
	u.Click("main tr:has(.badge.success) a")
	u.sees("What it used", `'<i>"é"</i>'`, `'<I>"É"</I>'`, "computing", "Peak memory")
	u.Until(noPickles)
	u.seesNoMarkup()
	u.Click(`.facts a[href^="#runs/"]`)
	u.ClickNamed("link", "shout(617)")
	u.sees("The call that failed: shout(617)")

	// Released clients write the field workers first, and a list can end within an escape.
	got := u.Eval(`import("./ui/0/lib/calls.js").then(({ listedArgs }) =>
		listedArgs({ type: "a.call.f", preview: '{"workers":"d6fa63","call":"37, \\u00e9\\u00' }))`)
	if want := "37, é…"; got != want {
		u.t.Errorf("the preview is %q, want %q", got, want)
	}
}

// TestLargeRun zooms and moves in the timeline of 100,000 tasks, and logs how long the frames take.
func TestLargeRun(t *testing.T) {
	harness.LeaveToTestAll(t)
	const all, batch = 100_000, 10_000
	u := newUser(t)
	ps := startCluster(t, nil, []string{"--cpus", "16"})
	tasks := strings.Join(harness.Repeat(`{"type":"test.main.add","args":{"x":1,"y":2},"run":"large"}`, batch), ",")
	for range all / batch {
		ps[0].Request(http.StatusOK, http.MethodPost, "/tasks/batch", `{"tasks":[`+tasks+`]}`)
	}
	harness.Eventually(t, 5*time.Minute, "the run ends", func() error {
		var run wire.Run
		if err := ps[0].GetJSON("/runs/large", &run); err != nil || run.Calls.Done < all {
			return fmt.Errorf("%d calls are done (error: %v)", run.Calls.Done, err)
		}
		return nil
	})

	u.Goto(ps[0].URL + "/#runs/large")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("100,000 of 100,000 calls done", "Whole run")
	u.Screenshot("run-large")
	var frames []float64
	decode(t, u.Eval(`(async () => {
		const frames = [];
		let last = await new Promise(requestAnimationFrame);
		for (let i = 0; i < 240; i++) {
			(`+pointAt+`)(0.5, "wheel", i < 80 ? { deltaY: -10 } : i < 160 ? { deltaX: 10 } : { deltaY: 10 });
			const now = await new Promise(requestAnimationFrame);
			frames.push(now - last);
			last = now;
		}
		return frames.sort((a, b) => a - b);
	})()`), &frames)
	t.Logf("frames took %.0f ms in the median, %.0f ms at 95 %%, and at most %.0f ms", frames[120], frames[228], frames[239])
	u.CheckConsoleAndRequests()
}

var takesRunPicture = flag.Bool("dashboard.run", false, "take the picture of a run for the README; needs scikit-learn")

// TestRunPicture shows a grid search on three nodes.
func TestRunPicture(t *testing.T) {
	if !*takesRunPicture {
		return // a skipped test would fail in CI
	}
	u := newUser(t)
	flags := []string{"--cpus", "2", "--python", libraries.Python()}
	ps := startCluster(t, nil, flags, flags, flags)
	ps.WaitAllRunTasks()
	runProgram(t, ps[0], "search.py")
	u.Goto(ps[0].URL + "/#runs")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.Click(".run-list a")
	u.sees("Whole run", "Healthy")
	u.Viewport(1280, 400, false)
	u.ColorScheme("light")
	u.Eval(`document.documentElement.style.scrollbarWidth = "none"`) // or the picture lacks its width
	u.Screenshot("run")
}
