package memlimit

import (
	"runtime"
	"runtime/debug"
	"testing"
)

func TestFollow(t *testing.T) {
	const floor, size = 32 << 20, 64 << 20
	expect := func(what string, least, most int64) {
		t.Helper()
		for range 1000 { // the limit changes some time after a collection
			runtime.GC()
			if limit := debug.SetMemoryLimit(-1); least <= limit && limit <= most {
				return
			}
		}
		t.Fatalf("with %s, the limit is %d, want %d to %d", what, debug.SetMemoryLimit(-1), least, most)
	}
	Follow(floor)
	expect("a small heap", floor, floor)
	pointers := make([]*int, size/8)
	expect("pointers", 2*size, 2*size+floor)
	runtime.KeepAlive(pointers)
	value := make([]byte, size)
	expect("a large value", size, size+floor)
	runtime.KeepAlive(value)
	expect("a small heap again", floor, floor)
}
