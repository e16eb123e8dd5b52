package quick

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestStatSeesEachChange(t *testing.T) {
	var p Path
	name := filepath.Join(t.TempDir(), "file")
	for i, change := range []func() error{
		func() error { return os.WriteFile(name, []byte("text"), 0o600) },
		func() error { return os.Truncate(name, 1) },
		func() error { return os.Remove(name) },
		func() error { return os.Symlink(".", name) },
	} {
		if err := change(); err != nil {
			t.Fatal(err)
		}
		for _, flags := range []int{0, unix.AT_SYMLINK_NOFOLLOW} {
			var got, want unix.Stat_t
			err, wantErr := p.Stat(name, &got, flags), unix.Fstatat(unix.AT_FDCWD, name, &want, flags)
			if got != want || err != wantErr {
				t.Errorf("change %d, flags %d: got %v, %v, want %v, %v", i, flags, got, err, want, wantErr)
			}
		}
	}
}
