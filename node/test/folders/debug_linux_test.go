package folders

import (
	"testing"

	"pytasks/node/test/harness"
)

// TestDebug runs `pytasks task debug` for calls that have a folder.
func TestDebug(t *testing.T) {
	for _, m := range machines(t, user, translated) {
		t.Run(m.Name, func(t *testing.T) {
			if harness.SkipIfShort(t); m != user {
				harness.LeaveToTestAll(t)
			}
			t.Parallel()
			m.newCluster(t, 1).run(t, nil, "debugged.py", "Copies")
		})
	}
}

func TestDebugWithoutTheVersion(t *testing.T) {
	harness.SkipIfShort(t)
	t.Parallel()
	user.orChosen(t).newCluster(t, 3).run(t, nil, "debugged.py", "Elsewhere")
}
