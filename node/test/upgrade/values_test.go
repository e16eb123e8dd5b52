package upgrade

import (
	"strconv"
	"testing"

	"pytasks/fsm"
	"pytasks/node/test/harness"
)

// TestValues: values are converted as in release 2257499 if the client or the node is from it. A later client then
// refuses exact tasks. Between later ones, exact tasks work.
func TestValues(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		forEachPairing(t, r, r.isLatest(), func(t *testing.T, p pairing) {
			isNew := func(node *harness.Process) string {
				return strconv.FormatBool(r.level >= fsm.Level3 || node.Program == harness.Program(t))
			}
			p.run(t, `cp "$TESTDATA"/values*.py .; python3 values.py`,
				"PYTHONPATH="+p.client(t), "NEW_CLIENT="+isNew(p.tools), "NEW_NODE="+isNew(p.node))
		})
	})
}
