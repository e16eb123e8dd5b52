package caches

import (
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// slowHost has caches with the one file "model", and a worker that cannot end until a channel is closed.
type slowHost chan struct{}

func (h slowHost) EndIdle(func(*Hold) bool)    { <-h }
func (slowHost) LastUse(fs.FileInfo) time.Time { return time.Now() }
func (slowHost) Remove(dir string)             { os.RemoveAll(dir) }

func (slowHost) Walk(root *os.Root, _ string, visit func(string, fs.FileInfo) error) error {
	info, err := root.Lstat("model")
	if err != nil {
		return err
	}
	return visit("model", info)
}

// TestMakeRoomWhileWorkerWaitsForRoom: a worker that ends puts its folder in order, which can wait for the same sweep.
func TestMakeRoomWhileWorkerWaitsForRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host, dir := make(slowHost), t.TempDir()
		defer close(host)
		model := filepath.Join(dir, allDir, "user", "model")
		if err := os.MkdirAll(model, 0o700); err != nil {
			t.Fatal(err)
		}
		c, err := Open(Config{Dir: dir, Limit: 1 << 30, Spare: func() int64 { return 0 }}, host, slog.New(slog.DiscardHandler))
		if err != nil {
			t.Fatal(err)
		}
		c.MakeRoom(1)
		if _, err := os.Stat(model); err == nil {
			t.Error("the unused entry is still there")
		}
	})
}
