// Package memlimit sets a soft memory limit that rises with what the process must keep. Under a fixed limit,
// a node with a long queue or thousands of streams would collect garbage all the time.
package memlimit

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// Follow sets the limit of the process now and after each garbage collection. It is at least floor, in bytes.
// Call it once.
func Follow(floor int64) {
	debug.SetMemoryLimit(max(floor, needed()))
	runtime.AddCleanup(new(*byte), Follow, floor)
}

// needed returns the memory in use plus room for garbage, in bytes. The room grows with what a collection must
// scan, so the cost for each allocated byte stays the same. Large values have no pointers and get no room, so
// their copies are still collected early.
func needed() (bytes int64) {
	samples := []metrics.Sample{
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
		{Name: "/memory/classes/heap/unused:bytes"},
		{Name: "/memory/classes/metadata/mspan/inuse:bytes"},
		{Name: "/memory/classes/metadata/other:bytes"},
		// The room. Stacks are slow to scan, so they count with their full size.
		{Name: "/gc/scan/heap:bytes"},
		{Name: "/memory/classes/heap/stacks:bytes"},
	}
	metrics.Read(samples)
	for _, s := range samples {
		bytes += int64(s.Value.Uint64())
	}
	return bytes
}
