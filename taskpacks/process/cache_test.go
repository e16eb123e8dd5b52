//go:build linux

package process

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/caches"
)

// cacheTest has a Host whose caches may have a megabyte.
type cacheTest struct {
	*testing.T
	*Caches
	host  *Host
	spare atomic.Int64
}

func newCacheTest(t *testing.T) *cacheTest {
	c := &cacheTest{T: t, host: newHost(t, Config{})}
	var err error
	c.Caches, err = c.host.KeepCaches(CacheConfig{
		Dir: t.TempDir(), Limit: 1 << 20, Spare: c.spare.Load, CheckSpace: func(int64) error { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// sh runs a script in the cache of an account, and returns its output.
func (c *cacheTest) sh(cache *Cache, account, script string) string {
	c.Helper()
	p := Program{Argv: []string{"/bin/sh", "-ec", "cd ~/.cache; " + script}, Stdout: true, Cache: cache}
	out, err := c.host.RunOnce(taskpacks.WithCall(c.Context(), taskpacks.Call{Account: account}), p, nil)
	if err != nil || out.Exit != 0 {
		c.Errorf("%s: %v: %s", script, err, out.Stderr)
	}
	return strings.Join(strings.Fields(string(out.Stdout)), " ")
}

// hold acts as a running process.
func (c *cacheTest) hold(cache *Cache, account string) *caches.Hold {
	hold, err := c.Hold(c.Context(), cache, account)
	if err != nil {
		c.Fatal(err)
	}
	return hold
}

func (c *cacheTest) want(cache *Cache, script, want string) {
	c.Helper()
	if got := c.sh(cache, "ann", script); got != want {
		c.Errorf("%s: got %q, want %q", script, got, want)
	}
}

// write creates files of 400 kB, each later than the last one.
func (c *cacheTest) write(cache *Cache, paths ...string) {
	for _, path := range paths {
		c.sh(cache, "ann", fmt.Sprintf("mkdir -p %s; head -c 400000 /dev/zero >%s", filepath.Dir(path), path))
		time.Sleep(20 * time.Millisecond) // the clock of files is coarse
	}
}

func TestCacheEviction(t *testing.T) {
	c, cache, outside := newCacheTest(t), &Cache{PerAccount: true}, t.TempDir()
	writeFiles(t, outside, map[string]string{"hub/kept": strings.Repeat("x", 2<<20)})
	c.sh(cache, "ann", "ln -s "+outside+" torch; mkdir old; ln -s "+outside+" old/link")
	c.write(cache, "old/data", "huggingface/hub/a/blobs/1", "huggingface/hub/b/blobs/1", "huggingface/hub/c/blobs/1")
	c.sh(cache, "ann", "cat huggingface/hub/a/blobs/1 >/dev/null; chmod 0 huggingface/hub/b/blobs")
	const list = "find . -type f -size +1 | sort"

	running := c.hold(cache, "ann")
	c.MakeRoom(0)
	if left, _ := filepath.Glob(running.Dir() + "/*/hub/[a-c]"); len(left) != 3 {
		t.Errorf("a running process has lost some of its models: %q are left", left)
	}
	running.Release()
	c.write(cache, "huggingface/hub/c/blobs/1", "huggingface/hub/a/blobs/1")
	c.MakeRoom(0)
	c.want(cache, list, "./huggingface/hub/a/blobs/1 ./huggingface/hub/c/blobs/1")
	if _, err := os.Stat(outside + "/hub/kept"); err != nil {
		t.Errorf("the node has followed a link: %v", err)
	}

	c.hold(cache, "ann")
	c.write(cache, "d", "e", "f", "g") // over twice the limit
	c.MakeRoom(0)
	c.want(cache, list, "./d ./e ./f ./g ./huggingface/hub/a/blobs/1")
	c.MakeRoom(1)
	c.want(cache, "ls g", "g")
	c.spare.Store(-1)
	c.MakeRoom(0)
	c.want(cache, list, "")
}

func TestCacheModels(t *testing.T) {
	c, opened := newCacheTest(t), atomic.Int32{}
	withWeights := func(text string) *Cache {
		model := taskpacks.Model{Name: "lab/m", Path: "huggingface/hub/models--lab--m", Files: []taskpacks.ModelFile{
			{Path: "blobs/1", SHA256: fmt.Sprintf("%x", sha256.Sum256([]byte(text))), Size: int64(len(text))},
			{Path: "snapshots/a/weights", Link: "../../blobs/1"}, {Path: ".no_exist/a/config"},
		}}
		return &Cache{
			PerAccount: true, Models: &taskpacks.Models{Owners: []string{"ann"}, Models: []taskpacks.Model{model}},
			Open: func(context.Context, *taskpacks.ModelFile) (io.ReadCloser, error) {
				opened.Add(1)
				return io.NopCloser(strings.NewReader(text)), nil
			},
		}
	}
	const read = `cd "$HF_HUB_CACHE"/models--lab--m; cat snapshots/a/weights .no_exist/a/config`
	cache := withWeights("one")
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() { c.want(cache, read, "one") })
	}
	if wg.Wait(); opened.Load() != 1 {
		t.Errorf("the weights were copied %d times, want once", opened.Load())
	}
	if got := c.sh(cache, "bob", "ls"); got != "" {
		t.Errorf("another user has got %q", got)
	}
	c.want(withWeights("two"), read+"; echo 2 >blobs/1", "two")
	for _, text := range []string{"103388", "125158"} { // their digests begin alike, so the files get the same time
		c.want(withWeights(text), read, text)
	}
	c.want(cache, read, "one")

	running := c.hold(cache, "ann")
	c.spare.Store(-1)
	c.MakeRoom(0)
	wantFile(t, running.Dir()+"/huggingface/hub/models--lab--m/blobs/1", "one")
	running.Release()
	c.MakeRoom(0)
	c.want(&Cache{PerAccount: true}, "ls huggingface/hub", "")
	c.want(cache, read, "one")

	outside := t.TempDir()
	c.sh(cache, "ann", "rm -r huggingface; ln -s "+outside+" huggingface")
	_, err := c.Hold(t.Context(), cache, "ann")
	if left, _ := os.ReadDir(outside); err != nil || len(left) > 0 {
		t.Errorf("with a link that leaves the cache: got %v, and %v outside", err, left)
	}
}
