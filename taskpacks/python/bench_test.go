package python

import (
	"slices"
	"testing"
	"time"

	"pytasks/taskpacks/process"
	"pytasks/taskpacks/sandbox"
)

func BenchmarkWarmCall(b *testing.B) {
	p := mustOpen(b, "testdata/reference")
	call := process.Request{ID: "id", Attempt: 1, Task: "reference.main.upside_down"}
	for b.Loop() {
		if _, err := p.pool.Call(b.Context(), call); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkColdCall measures a call that starts its worker.
func BenchmarkColdCall(b *testing.B) {
	p := mustOpen(b, "testdata/reference")
	call := process.Request{ID: "id", Attempt: 1, Task: "reference.main.upside_down"}
	for b.Loop() {
		pool := p.host.NewPool(p.program("serve"))
		if _, err := pool.Call(b.Context(), call); err != nil {
			b.Fatal(err)
		}
		pool.Close()
	}
}

func BenchmarkOpen(b *testing.B) {
	o := options(b, "testdata/reference")
	o.Interpreters = nil
	for b.Loop() {
		p, err := Open(b.Context(), o)
		if err != nil {
			b.Fatal(err)
		}
		p.Close()
	}
}

// BenchmarkIsolation measures what the sandbox costs. It switches between calls with and without
// one all the time, so that both see the same load of the machine.
func BenchmarkIsolation(b *testing.B) {
	box, err := sandbox.Open(sandbox.Config{})
	if err != nil {
		b.Fatal(err)
	}
	type mode struct {
		name       string
		pack       *Pack
		cold, warm []time.Duration // of each call
	}
	modes := []*mode{{name: "off"}, {name: "on"}}
	for i, host := range []*process.Host{newHostIn(b, nil), newHostIn(b, box)} {
		o := options(b, "testdata/reference")
		o.Host = host
		if modes[i].pack, err = Open(b.Context(), o); err != nil {
			b.Fatal(err)
		}
		defer modes[i].pack.Close()
	}
	call := func(pool *process.Pool) time.Duration {
		start := time.Now()
		if _, err := pool.Call(b.Context(), process.Request{
			ID: "id", Attempt: 1, Task: "reference.main.upside_down",
		}); err != nil {
			b.Fatal(err)
		}
		return time.Since(start)
	}
	for b.Loop() {
		for _, m := range modes {
			pool := m.pack.host.NewPool(m.pack.program("serve"))
			m.cold = append(m.cold, call(pool))
			for range 100 {
				m.warm = append(m.warm, call(pool))
			}
			pool.Close()
		}
	}
	median := func(all []time.Duration) float64 {
		slices.Sort(all)
		return float64(all[len(all)/2].Nanoseconds())
	}
	for _, m := range modes {
		b.ReportMetric(median(m.cold)/1e6, m.name+"-cold-ms")
		b.ReportMetric(median(m.warm)/1e3, m.name+"-warm-µs")
	}
	b.ReportMetric(0, "ns/op") // the total means nothing
}
