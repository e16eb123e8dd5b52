package upgrade

import (
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"pytasks/node/test/harness"
)

// TestValues: values are converted as in the release if the client or the node is from it. A new client then
// refuses exact tasks.
func TestValues(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		forEachPairing(t, r, func(t *testing.T, p pairing) {
			wheel := filepath.Join(t.TempDir(), "pytasks.whl")
			body := p.tools.Request(http.StatusOK, http.MethodGet, "/simple/pytasks/pytasks.whl", "").Body
			must(t, os.WriteFile(wheel, body, 0o600))
			isNew := func(node *harness.Process) string { return strconv.FormatBool(node.Program == harness.Program(t)) }
			p.run(t, `cp "$TESTDATA"/values*.py .; python3 values.py`,
				"PYTHONPATH="+wheel, "NEW_CLIENT="+isNew(p.tools), "NEW_NODE="+isNew(p.node))
		})
	})
}
