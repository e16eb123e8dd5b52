package upgrade

import (
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/node/test/harness"
)

// TestCachedInfinity: below level 3, a result has null for infinity. After the upgrade, no call gets such a result
// from the cache, whether the release or this program has computed it.
func TestCachedInfinity(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	ps := harness.Cluster{harness.NewProcess(t, "n1", "--bootstrap-expect", "1")}
	ps[0].Program = releases[1].program(t)
	ps[0].Start()
	ps.WaitReady()
	password := adminPassword(ps)
	ps[0].CLI("pack", "install", filepath.Join("testdata", "limits"))
	call := func(want string) {
		t.Helper()
		ps.WaitPackReady("limits", len(ps))
		headers := append(newSession(ps[0], password).admin, wire.ValuesHeader, wire.ValuesExact)
		const task = `{"type":"limits.main.upper","args":{}}`
		got := ps[0].Request(http.StatusOK, http.MethodPost, "/task?wait=60s", task, headers...).Body
		if why := difference(got, []byte(want)); why != "" {
			t.Fatalf("%s: %s", why, got)
		}
	}
	restart := func(upgradeDelay string) {
		p := ps[0]
		p.Stop()
		p.Program, p.Env = harness.Program(t), append(p.Env, "PYTASKS_UPGRADE_DELAY="+upgradeDelay)
		p.Start()
		ps.WaitReady()
	}
	call(`{"result":[null]}`)
	restart("1h")
	call(`{"result":[null]}`)
	call(`{"result":[null],"cached":true}`)
	restart("0s")
	newSession(ps[0], password).await("/cluster", fmt.Sprintf(`{"level":%d}`, fsm.MaxLevel))
	call(`{"result":[{"$pytasks":"float","text":"inf"}]}`)
	call(`{"result":[{"$pytasks":"float","text":"inf"}],"cached":true}`)
}

// TestCacheBeforeWatching: nobody knows which files a result from before level 6 depends on. So it is used only if tasks
// can read none of the node's.
func TestCacheBeforeWatching(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	t.Parallel()
	for _, isolation := range []string{"default", "off"} {
		p := harness.NewProcess(t, "n1", "--isolation", isolation, "--bootstrap-expect", "1")
		ps := harness.Cluster{p}
		p.Program = releases[4].program(t)
		p.Start()
		ps.WaitReady()
		password := adminPassword(ps)
		p.CLI("pack", "install", filepath.Join("testdata", "limits"))
		draw := func() string {
			ps.WaitPackReady("limits", 1)
			const task = `{"type":"limits.main.draw","args":{}}`
			got := p.Request(http.StatusOK, http.MethodPost, "/task?wait=60s", task, newSession(p, password).admin...).Body
			return harness.StringField(got, "result")
		}
		old := draw()
		p.Stop()
		p.Program, p.Env = harness.Program(t), append(p.Env, "PYTASKS_UPGRADE_DELAY=0s")
		p.Start()
		ps.WaitReady()
		newSession(p, password).await("/cluster", fmt.Sprintf(`{"level":%d}`, fsm.MaxLevel))
		p.Stop() // otherwise, the node would register for this level within a second
		p.Start()
		ps.WaitReady()
		isClosed := strings.Contains(p.Log(), "landlock")
		if first, second := draw(), draw(); old == "" || first != second || (first == old) != isClosed {
			t.Errorf("with isolation %s, the release has drawn %q, and this program %q and %q", isolation, old, first, second)
		}
		p.Stop()
	}
}
