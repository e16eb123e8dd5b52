package programs

import (
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

func TestMissedVariablesAndFolders(t *testing.T) {
	harness.SkipIfShort(t)
	run(t, libraries.Python(), libraries.Python(), "test_lookups.py")
}
