package blob

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"
)

// TestTrust: a write to a large blob shows at once. Damage that leaves no trace shows after trustFor. The links of
// workers cause no further check.
func TestTrust(t *testing.T) {
	for _, damage := range []string{"write", "write with the old time", "traceless"} {
		synctest.Test(t, func(t *testing.T) {
			s, err := Open(t.TempDir())
			if err != nil {
				t.Fatal(err)
			}
			text := strings.Repeat("a", 2*bufferSize+1)
			d, size, err := s.Put(iotest.HalfReader(strings.NewReader(text)), 1<<30)
			if err != nil || size != int64(len(text)) {
				t.Fatalf("Put = %d, %v", size, err)
			}
			f, err := s.Open(d)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			link := filepath.Join(t.TempDir(), "link")
			err = errors.Join(s.Link(f, link), s.verify(d), os.Remove(link), s.verify(d), s.verify(d))
			if got := s.work.Checksummed.Load(); err != nil || got != size {
				t.Fatalf("got %v after checking %d bytes, want %d", err, got, size)
			}
			info, _ := f.Stat()
			was, _ := changeOf(info)
			for now := was; now == was && err == nil; { // the clock of files may be coarse
				err = os.WriteFile(s.path(d), []byte("b"+text[1:]), 0o600)
				if damage != "write" {
					err = errors.Join(err, os.Chtimes(s.path(d), time.Time{}, info.ModTime()))
				}
				changed, _ := f.Stat()
				if now, _ = changeOf(changed); damage == "traceless" || now == 0 && damage != "write" {
					s.verified[d], damage = verified{changed, time.Now()}, "traceless"
				}
				if now == 0 { // this system does not tell
					break
				}
			}
			if damage == "traceless" {
				if err = errors.Join(err, s.verify(d)); err != nil {
					t.Fatalf("the blob was checked again at once: %v", err)
				}
				time.Sleep(trustFor)
			}
			if err := s.verify(d); !errors.Is(err, ErrDigest) || s.Has(d) {
				t.Errorf("%s: got %v, and the blob exists: %v; want ErrDigest", damage, err, s.Has(d))
			}
		})
	}
}

// TestTasksThatStartTogetherShareTrust: each link changes the file's times, which no other task may take for a write.
func TestTasksThatStartTogetherShareTrust(t *testing.T) {
	s, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	d, size, err := s.Put(strings.NewReader(strings.Repeat("a", minTrusted)), minTrusted)
	if err != nil {
		t.Fatal(err)
	}
	var tasks errgroup.Group
	tasks.SetLimit(64)
	links := t.TempDir()
	for n := range 2000 {
		tasks.Go(func() error {
			f, err := s.Open(d)
			if err != nil {
				return err
			}
			return errors.Join(s.Link(f, filepath.Join(links, strconv.Itoa(n))), f.Close())
		})
	}
	if err := tasks.Wait(); err != nil || s.work.Checksummed.Load() != size {
		t.Errorf("got %v after checking the blob %d times, want once", err, s.work.Checksummed.Load()/size)
	}
}

func TestAdopt(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	write := func(path string) error { return os.WriteFile(path, []byte("hello"), 0o600) }
	if _, _, err := s.Adopt(func(string) error { return fs.ErrPermission }, 5); !errors.Is(err, ErrNotMoved) {
		t.Errorf("a file that cannot be moved: %v, want ErrNotMoved", err)
	}
	if _, _, err := s.Adopt(write, 4); !errors.Is(err, ErrTooLarge) {
		t.Errorf("a file above the limit: %v, want ErrTooLarge", err)
	}
	d, size, err := s.Adopt(write, 5)
	if err != nil || size != 5 || s.verify(d) != nil {
		t.Errorf("Adopt = %d, %v, and verify = %v", size, err, s.verify(d))
	}
	if files, _ := filepath.Glob(dir + "/*"); len(files) != 1 {
		t.Errorf("the folder contains %v, want only the blob", files)
	}
}
