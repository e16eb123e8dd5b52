package storage

import (
	"errors"
	"log/slog"
	"slices"
	"testing"

	"pytasks/fsm"
)

// TestReserve has a disk with 100 bytes above its minimum, and two stores that can each give back 200.
func TestReserve(t *testing.T) {
	for _, tt := range []struct {
		size, keepFree int64
		asked          []int64 // for so many spare bytes, by store
		want           error
	}{
		{100, 1000, nil, nil},
		{101, 1000, []int64{101}, nil},
		{500, 1000, []int64{500, 500}, nil},
		{501, 1000, []int64{501, 501}, fsm.ErrDiskFull},
		{601, 500, []int64{101}, nil},
	} {
		free := fakeDisk(1100)
		d, err := OpenDisk(t.TempDir(), 1000, free.free, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		var asked []int64
		for range 2 {
			d.Register(func(spare int64) { asked, free = append(asked, spare), free+200 })
		}
		if err := d.Reserve(t.Context(), tt.size, tt.keepFree); !errors.Is(err, tt.want) || !slices.Equal(asked, tt.asked) {
			t.Errorf("Reserve(%d, %d): got %v after asking for %v, want %v after %v",
				tt.size, tt.keepFree, err, asked, tt.want, tt.asked)
		}
	}
}
