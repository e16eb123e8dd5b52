package programs

import (
	"testing"

	"pytasks/node/test/harness"
)

func TestHashesAndFlags(t *testing.T) {
	harness.SkipIfShort(t)
	harness.NeedPython(t)
	run(t, "python3", "python3", "test_hashes.py")
}
