package dashboard

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// TestLongList scrolls down a list of 100,000 tasks. The list must not skip or repeat any, and the page
// must not grow too large.
func TestLongList(t *testing.T) {
	harness.LeaveToTestAll(t)
	const (
		all, batch  = 100_000, 10_000
		maxElements = 6000 // enough for 300 rows; blank space replaces those far from the window
	)
	u := newUser(t)
	ps := startCluster(t, nil, nil)
	for first := 0; first < all; first += batch {
		tasks := make([]string, batch)
		for i := range tasks {
			tasks[i] = fmt.Sprintf(`{"type":"test.main.add","args":{"x":%d,"y":0},"delay":"24h"}`, first+i)
		}
		ps[0].Request(http.StatusOK, http.MethodPost, "/tasks/batch", `{"tasks":[`+strings.Join(tasks, ",")+`]}`)
	}

	u.Goto(ps[0].URL + "/#tasks")
	u.signIn(config.FirstUser, ps.AdminPassword())
	u.sees("x=99999, y=0")
	u.Eval(`
		window.longestFrame = 0;
		let last = performance.now();
		const next = (now) => { longestFrame = Math.max(longestFrame, now - last); last = now; requestAnimationFrame(next) };
		requestAnimationFrame(next);
		""`)
	mostElements := 0
	for row := 1000; row <= 5000; row += 1000 {
		u.Until(fmt.Sprintf(`scrollTo(0, document.body.scrollHeight), document.body.innerText.includes("x=%d, y=0")`, all-row))
		var shown []int
		var elements int
		decode(t, u.Eval(`[...document.querySelectorAll("main tr")].map((row) => row.innerText.match(/x=(\d+)/)).filter(Boolean).map((found) => Number(found[1]))`), &shown)
		decode(t, u.Eval(`document.querySelectorAll("*").length`), &elements)
		mostElements = max(mostElements, elements)
		for i, x := range shown[1:] {
			if x != shown[i]-1 {
				t.Fatalf("after the task %d, the list shows %d, want %d", shown[i], x, shown[i]-1)
			}
		}
	}
	t.Logf("at most %d elements; the longest frame took %s ms", mostElements, u.Eval(`Math.round(longestFrame)`))
	if mostElements > maxElements {
		t.Errorf("the page has %d elements after scrolling, want at most %d", mostElements, maxElements)
	}
}

func decode(t *testing.T, text string, into any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), into); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
}
