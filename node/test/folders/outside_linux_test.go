package folders

import (
	"testing"

	"pytasks/node/test/harness"
)

func TestWritesOutside(t *testing.T) {
	for _, m := range machines(t, root, user, translated, blindUser) {
		t.Run(m.Name, func(t *testing.T) {
			if harness.SkipIfShort(t); m != root && m != translated {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			m.newCluster(t, 1).run(t, nil, "outside.py", "Calls", "Commands")
		})
	}
}
