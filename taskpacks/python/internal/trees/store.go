// Package trees keeps folders that packs share and never change: unpacked packages, and the environments that are
// made of hard links to their files.
//
// A Store knows the folders of Get only in memory, and its owner clears the directory before each start. Those of Keep
// outlast a restart. A node that dies or loses power while it writes never takes half a folder for a whole one.
package trees

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks/internal/scratch"
)

// Store has folders by key. It is safe for concurrent use.
type Store struct {
	dir, kept string // for Get and for Keep

	mu    sync.Mutex
	trees map[string]*tree // by path; guarded by mu
}

type tree struct {
	busy chan struct{} // has an element while somebody fills or removes the folder

	isFilled bool // guarded by busy, like value
	value    any

	users    int // guarded by Store.mu, like released
	released time.Time
}

// New returns a Store in dir, which must be empty.
func New(dir string) *Store { return &Store{dir: dir, kept: dir, trees: map[string]*tree{}} }

// Lease keeps the folders that Get has returned for it, until Close.
type Lease struct {
	store *Store
	trees []*tree // guarded by store.mu
}

// Lease returns a new Lease.
func (s *Store) Lease() *Lease { return &Lease{store: s} }

// Close lets Sweep remove the folders. It is safe to call twice.
func (l *Lease) Close() {
	l.store.mu.Lock()
	defer l.store.mu.Unlock()
	for _, t := range l.trees {
		t.users, t.released = t.users-1, time.Now()
	}
	l.trees = nil
}

// Get returns the folder for a key, and what fill has returned for it. If the store lacks the folder, fill gets an empty
// one, and other callers wait. The key must have everything that decides the content.
func Get[T any](ctx context.Context, l *Lease, key []string, fill func(dir string) (T, error)) (string, T, error) {
	dir := filepath.Join(l.store.dir, nameOf(key))
	value, err := l.once(ctx, dir, func() (any, error) {
		if err := empty(dir); err != nil {
			return nil, err
		}
		return fill(dir)
	})
	typed, _ := value.(T)
	return dir, typed, err
}

func nameOf(key []string) string {
	sum := sha256.Sum256([]byte(strings.Join(key, "\x00")))
	return key[0] + "-" + hex.EncodeToString(sum[:16])
}

// once returns the result of the first call of fill that has succeeded for a folder.
func (l *Lease) once(ctx context.Context, dir string, fill func() (any, error)) (_ any, err error) {
	t := l.hold(dir)
	select {
	case t.busy <- struct{}{}:
		defer func() { <-t.busy }()
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for another pack with the same packages: %w", context.Cause(ctx))
	}
	if !t.isFilled {
		if t.value, err = fill(); err != nil {
			return nil, errors.Join(err, remove(dir))
		}
		t.isFilled = true
	}
	return t.value, nil
}

func empty(dir string) error { return errors.Join(remove(dir), os.Mkdir(dir, 0o755)) }

// remove also works if a task has changed the modes, which it can without root.
func remove(dir string) error {
	return errors.Join(os.RemoveAll(dir+sumSuffix), scratch.RemoveAll(dir))
}

func (l *Lease) hold(dir string) *tree {
	s := l.store
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.trees[dir]
	if t == nil {
		t = &tree{busy: make(chan struct{}, 1)}
		s.trees[dir] = t
	}
	t.users++
	l.trees = append(l.trees, t)
	return t
}

// Sweep removes the folders that have had no lease for as long as unused.
func (s *Store) Sweep(unused time.Duration) (err error) {
	due := map[string]*tree{}
	s.mu.Lock()
	for dir, t := range s.trees {
		if t.users == 0 && time.Since(t.released) >= unused {
			select {
			case t.busy <- struct{}{}:
				due[dir] = t
			default: // another Sweep has it
			}
		}
	}
	s.mu.Unlock()
	for dir, t := range due {
		err = errors.Join(err, remove(dir))
		t.isFilled, t.value = false, nil
		s.mu.Lock()
		if t.users == 0 {
			delete(s.trees, dir)
		}
		s.mu.Unlock()
		<-t.busy
	}
	return err
}
