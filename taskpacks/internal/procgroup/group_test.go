//go:build linux

package procgroup

import (
	"testing"
)

func TestByteText(t *testing.T) {
	for n, want := range map[int64]string{512 << 20: "512 MiB", 1 << 30: "1 GiB", 1536 << 20: "1536 MiB", 4e9: "4 GB", 1001: "1001 bytes"} {
		if got := byteText(n); got != want {
			t.Errorf("byteText(%d) = %s, want %s", n, got, want)
		}
	}
}
