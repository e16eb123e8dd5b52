//go:build linux

package chaos

import (
	"fmt"
	"net/http"
	"slices"
	"time"

	"pytasks/node/test/internal/sick"
)

// sickenNode lets a follower fail one type of task, or hang in it, beside the usual load.
func (r *run) sickenNode(hangs bool) {
	const lasts = 150 * time.Second
	n, at := r.all.follower(), r.all.leader()
	get, recovers := sick.Get(at.get), time.Now().Add(lasts)
	q := sick.Query{Ms: 100, Node: n.name, UntilMs: recovers.UnixMilli(), Hangs: hangs}
	failures := func(count, attempts int, tag string) int {
		a, err := at.send(10*time.Second, http.MethodPost, "/tasks/batch", q.Batch(count, attempts, tag))
		check(r, statusError(a, err, http.StatusOK))
		eventually(r, lasts, "the tasks end", func() error {
			if ended, err := get.Count(tag, "status=SUCCESS&status=FAILURE"); err != nil || ended < count {
				return fmt.Errorf("%d have ended: %w", ended, err)
			}
			return nil
		})
		failed, err := get.Count(tag, "status=FAILURE")
		check(r, err)
		return failed
	}
	once, thrice := failures(1000, 1, "once"), failures(1000, 3, "thrice")
	names, err := get.Nodes()
	r.Logf("of 1000 tasks, %d failed without retries, and %d with three attempts", once, thrice)
	if once == 0 || once > 30 || thrice > 0 || err != nil || !slices.Equal(names, []string{n.name}) {
		r.Errorf("%d and %d tasks failed, sick: %v, %v; want 1 to 30, none, and %s", once, thrice, names, err, n.name)
	}
	r.faults++
	for time.Now().Before(recovers) { // the probes go on, so their pause is at its longest
		failures(100, 3, fmt.Sprint("t", time.Now().UnixMilli()))
	}
	for onNode := 0; onNode < 20; {
		tag := fmt.Sprint("t", time.Now().UnixMilli())
		failures(100, 3, tag)
		onNode, err = get.Count(tag, "status=SUCCESS&node="+n.name)
		check(r, err)
		if time.Since(recovers) > 2*time.Minute {
			break
		}
	}
	r.measure("back in full use", time.Since(recovers), time.Minute)
}
