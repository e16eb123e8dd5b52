package workers

import (
	"testing"
)

func TestLeakRule(t *testing.T) {
	const mib = 1 << 20
	after := func(calls, from int, n int64) int64 {
		if calls >= from {
			return n
		}
		return 0
	}
	tests := []struct {
		name   string
		limit  int64
		memory func(calls int) int64
		want   int // the number of calls after which the leak is found; 0 means never
	}{
		{"a model loaded at once", 0, func(int) int64 { return 4000 * mib }, 0},
		{"a model loaded late", 0, func(n int) int64 { return 20*mib + after(n, 5000, 4000*mib) }, 0},
		{"a cache that fills up", 0, func(n int) int64 { return 4000*mib + int64(min(n, 5000))*mib/10 }, 0},
		{"garbage that is collected", 0, func(n int) int64 { return 20*mib + int64(n%500)*mib/10 }, 0},
		{"a fast leak", 0, func(n int) int64 { return 20*mib + int64(n)*mib }, 300},
		{"a slow leak", 0, func(n int) int64 { return 20*mib + int64(n)*mib/100 }, 6700},
		{"a rare leak", 0, func(n int) int64 { return 20*mib + int64(n/3000)*100*mib }, 6000},
		{"a slow leak near the limit", 60 * mib, func(n int) int64 { return 20*mib + int64(n)*mib/100 }, 2200},
	}
	for _, tt := range tests {
		var check leakCheck
		got := 0
		for calls := checkEvery; calls <= 100_000 && got == 0; calls += checkEvery {
			if n := tt.memory(calls); check.add(usage{memory: n, peak: n}, tt.limit) != "" {
				got = calls
			}
		}
		if got != tt.want {
			t.Errorf("%s: found after %d calls, want %d", tt.name, got, tt.want)
		}
	}
}
