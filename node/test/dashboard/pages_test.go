package dashboard

import (
	"flag"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

var busyFor = flag.Duration("dashboard.busy", 0, "only take pictures, after running tasks for this long to fill the charts")

// TestPages looks at each page on a large screen and on a phone, in light and dark colors. The
// cluster has tasks of all kinds.
func TestPages(t *testing.T) {
	harness.LeaveToTestAll(t)
	harness.NeedPython(t)
	u := newUser(t)
	ps := startCluster(t, []string{"images", "etl", "sim", "shop"},
		[]string{"--cpus", "4", "--label", "zone=eu-west"}, []string{"--cpus", "4", "--label", "zone=eu-west"},
		[]string{"--cpus", "4", "--label", "zone=eu-north,gpu=a100", "--gpus", "2"})
	pages := fill(ps)

	u.Goto(ps[0].URL)
	u.look("signin", "Password")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("Throughput", "Healthy")
	for _, page := range pages {
		u.Goto(ps[0].URL + "/#" + page.address)
		u.look(page.name, page.text)
	}
	u.CheckConsoleAndRequests()
}

// page is a page of the dashboard. The page has loaded when it shows the text.
type page struct{ name, address, text string }

// fill runs tasks as in a real cluster, and returns the pages that show them.
func fill(ps harness.Cluster) []page {
	for end, n := time.Now().Add(*busyFor), 0; n == 0 || time.Now().Before(end); n++ {
		for _, id := range ps.SubmitAll(someTasks(n), 4) {
			ps[0].WaitFinished(id, time.Minute)
		}
	}
	picture := ps[2].Submit(`{"type":"images.main.thumbnail","args":{"photo":"beach.jpg"},"tags":["shop"]}`)
	failed := ps[2].Submit(`{"type":"etl.main.load_orders","args":{"day":"2026-12-23","region":"au"},"tags":["nightly"],"run":"december"}`)
	ps[0].WaitFinished(picture, time.Minute)
	ps[0].WaitFinished(failed, time.Minute)
	var running string
	for seed := range 5 {
		running = ps[2].Submit(fmt.Sprintf(`{"type":"sim.main.simulate","args":{"seed":%d,"steps":%d,"pause":0.5},"timeout":"1h","run":"epidemic"}`, seed, 3000+100*seed))
	}
	ps[0].WaitStarted(running)
	for seed := range 2 { // the second waits for the GPUs
		ps[2].Submit(fmt.Sprintf(`{"type":"sim.main.simulate","args":{"seed":%d,"steps":5000,"pause":0.5},"gpu":2,"timeout":"1h"}`, 70+seed))
	}
	ps[2].Submit(`{"type":"etl.main.load_orders","args":{"day":"2026-12-24"},"delay":"8h"}`)
	workflow := startWorkflow(ps[0], nightly)
	ps[0].Request(http.StatusOK, http.MethodGet, "/workflows/"+workflow+"?wait=60s", "")
	ps[0].Request(http.StatusOK, http.MethodPost, "/schedules", `{"name":"nightly","cron":"0 3 * * *","timezone":"Europe/Berlin","workflow":`+nightly+`}`)
	ps[0].Request(http.StatusOK, http.MethodPost, "/schedules/nightly/run?wait=60s", "")
	ps[0].Request(http.StatusOK, http.MethodPut, "/limits/shop.main.charge", `{"running":3,"rate":"100/m"}`)
	ps[0].Request(http.StatusOK, http.MethodPut, "/limits/shop.main.clean_up", `{"paused":true}`)
	return []page{
		{"overview", "overview", "Slowest 5 %"},
		{"run", "run", "Make a small version of a photo."},
		{"run-form", "run/sim.main.simulate", "Edit as JSON"},
		{"runs", "runs", "Usage by user"},
		{"one-run", "runs/december", "Whole run"},
		{"tasks", "tasks", "More filters"},
		{"task-picture", "task/" + picture, "beach.png"},
		{"task-failed", "task/" + failed, "Traceback"},
		{"task-running", "task/" + running, "Running for"},
		{"workflows", "workflows", "5 steps"},
		{"workflow", "workflow/" + workflow, "Run failed steps again"},
		{"schedules", "schedules", "Add a schedule"},
		{"schedule", "schedules/nightly", "Last firings"},
		{"packs", "packs", "Pictures for the web shop"},
		{"pack", "packs/etl", "Releases"},
		{"nodes", "nodes", "gpu=a100"},
		{"access", "access", "Who changed what"},
	}
}

// someTasks returns the request bodies of some tasks. A few of the tasks fail.
func someTasks(round int) (bodies []string) {
	for i := range 12 {
		bodies = append(bodies, fmt.Sprintf(`{"type":"sim.main.simulate","args":{"seed":%d,"steps":30,"pause":0.01}}`, 12*round+i))
	}
	for i, photo := range strings.Fields("harbour lighthouse ferry market") {
		bodies = append(bodies, fmt.Sprintf(`{"type":"images.main.thumbnail","args":{"photo":"%s-%d.jpg","width":160},"tags":["shop"]}`, photo, 4*round+i))
	}
	for i, region := range []string{"eu", "us", "asia", "au"} {
		if region != "au" || round%5 == 0 {
			bodies = append(bodies, fmt.Sprintf(`{"type":"etl.main.load_orders","args":{"day":"2026-12-%02d","region":%q},"tags":["nightly"],"run":"december"}`, 1+(round+i)%23, region))
		}
	}
	return bodies
}

// look takes screenshots of the page on a large screen and on a phone, in light and dark colors. Then it
// checks the accessibility in each case.
func (u user) look(name, text string) {
	u.sees(text)
	u.Until(`[...document.images].every((image) => image.naturalWidth > 0)`)
	if *busyFor > 0 { // the README needs one look, and the checks would walk through hundreds of tasks with the Tab key
		u.Viewport(1280, 400, false)
		u.ColorScheme("light")
		u.Screenshot(name)
		return
	}
	u.inAllLooks(name, u.Screenshot)
	u.inAllLooks(name, func(picture string) {
		for _, problem := range u.AccessibilityProblems() {
			u.t.Errorf("%s: %s", picture, problem)
		}
	})
}

func (u user) inAllLooks(name string, do func(picture string)) {
	u.Viewport(1280, 800, false)
	u.ColorScheme("light")
	do(name + "-desktop")
	u.ColorScheme("dark")
	do(name + "-desktop-dark")
	u.Viewport(390, 844, true)
	do(name + "-phone-dark")
	u.ColorScheme("light")
	do(name + "-phone")
}

// TestFirstView measures what it takes to open the dashboard with an empty cache. `make bench`
// shows the times.
func TestFirstView(t *testing.T) {
	const maxBytes = 100_000 // small enough to open at once on a phone
	u := newUser(t)
	ps := startCluster(t, nil, nil)
	for _, text := range []string{"Password", "Throughput"} {
		load := u.MeasureLoad(ps[0].URL+"/", "document.body.innerText.includes("+quote(text)+")")
		t.Logf("%s: first paint after %s, %d requests, %d bytes", text, load.FirstPaint, load.Requests, load.Bytes)
		if load.Bytes > maxBytes {
			t.Errorf("%s: the first view needs %d bytes, want at most %d", text, load.Bytes, maxBytes)
		}
		if text == "Password" {
			u.signIn(config.FirstUser, ps.AdminPassword())
			u.sees("Throughput")
		}
	}
}
