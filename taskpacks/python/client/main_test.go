package client

import (
	"os"
	"testing"
)

func TestMain(m *testing.M) {
	os.Setenv("PYTASKS_CONTEXT", "none") // no program may use the developer's current cluster
	m.Run()
}
