package executor

import (
	"context"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/node/internal/outside"
)

// TestCacheOfCompiledCode: no sandbox holds a task in Go, so only its author knows whether it reads files.
func TestCacheOfCompiledCode(t *testing.T) {
	for _, readsNoFiles := range []bool{false, true} {
		testExecutor(t, 1, func(t *testing.T, h *harness) {
			h.use(func(context.Context) error { return nil }).ReadsNoFiles = readsNoFiles
			first := newTask(1, "f", 1)
			first.Cache = &fsm.TaskCache{}
			h.assign(first)
			h.wantReports(1, 0)
			described := h.finished[0].Usage.GetOutside()
			if got := strings.HasSuffix(described, outside.Partial); got == readsNoFiles {
				t.Fatalf("with ReadsNoFiles %v, the files of the result are %q", readsNoFiles, described)
			}
			offered := newTask(2, "f", 1)
			offered.Cache = &fsm.TaskCache{Outside: outside.Partial}
			if h.assign(offered); readsNoFiles {
				h.wantReports(1, 1)
			} else {
				h.wantReports(2, 0)
			}
		})
	}
}
