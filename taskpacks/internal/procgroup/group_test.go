//go:build linux

package procgroup

import (
	"testing"
)

func TestAreStrangers(t *testing.T) {
	for _, tt := range []struct {
		before, last, member int
		want                 bool
	}{
		{100, 110, 100, true}, {100, 110, 111, true}, {100, 110, 101, false}, {100, 110, 110, false},
		{0, 10, -1, false}, {100, 0, -1, false}, {100, 90, -1, false}, {100, 101 + maxNewPIDs, -1, false},
	} {
		if got := areStrangers(tt.before, tt.last, func(pid int) bool { return pid == tt.member }); got != tt.want {
			t.Errorf("%+v: got %t", tt, got)
		}
	}
}

func TestByteText(t *testing.T) {
	for n, want := range map[int64]string{512 << 20: "512 MiB", 1 << 30: "1 GiB", 1536 << 20: "1536 MiB", 4e9: "4 GB", 1001: "1001 bytes"} {
		if got := byteText(n); got != want {
			t.Errorf("byteText(%d) = %s, want %s", n, got, want)
		}
	}
}
