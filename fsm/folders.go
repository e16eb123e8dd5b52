package fsm

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"strings"

	"pytasks/fsm/internal/tables"
	"pytasks/fsm/store"
)

// receiveMs is how long a running program may take to receive the changes of a call.
const receiveMs = 30_000

// Stored names bytes that the state refers to, and that nodes keep beside it: a blob, or a version of a folder.
type Stored struct {
	Name  [sha256.Size]byte
	Size  int64  // of a blob, in bytes
	Owner string // of a folder
}

// folderSet has versions of folders.
type folderSet map[Stored]bool

// add keeps no part of t, which may point into the store.
func (f folderSet) add(t *Task) {
	if len(t.Folder) == sha256.Size {
		f[Stored{Name: [sha256.Size]byte(t.Folder), Owner: strings.Clone(t.Owner)}] = true
	}
}

// addUnfinished adds the versions of the unfinished tasks in a store.
func (f folderSet) addUnfinished(tx store.Tx) error {
	t := new(Task)
	return tx.Bucket(tables.BucketLive).Each(func(_, record []byte) error {
		t.Reset()
		if err := t.UnmarshalVTUnsafe(record); err != nil {
			return store.Damaged("decode task record: %w", err)
		}
		f.add(t)
		return nil
	})
}

// Folders returns the versions of folders that unfinished tasks and unfetched runs need. An excerpt knows none.
func (s *State) Folders() ([]Stored, error) {
	if s.IsExcerpt() {
		return nil, nil
	}
	if err := s.flush(); err != nil {
		return nil, err
	}
	f := folderSet{}
	// In this order, a task that finishes meanwhile is in one of the two.
	err := errors.Join(s.viewUnlocked(f.addUnfinished), s.addUnfetched(f))
	return slices.Collect(maps.Keys(f)), err
}

// addUnfetched adds the versions that are needed to fetch named runs: the changes of a call only name the blocks that
// they share with its version. The save of a submitted program is whole, and has the changes of its calls.
//
// It leaves out the calls that had ended well before the same start sent another one, because that start has received
// their changes. Otherwise, a loop that rewrites a large file would fill its quota with versions.
func (s *State) addUnfetched(f folderSet) error {
	runs, err := s.Runs(func(string, string) bool { return true })
	lastSent := map[[2]string]map[uint32]int64{} // by owner and name, and by start
	var first []byte                             // the lowest key in these runs
	for _, r := range runs {
		if r.Starts > 0 && len(r.FirstKey) > 0 && !r.Fetched && !r.ProgramStatus.Final() {
			lastSent[[2]string{r.Owner, r.Name}], first = map[uint32]int64{}, lowest(first, r.FirstKey)
		}
	}
	for filter, more := (Filter{}), first != nil; more && err == nil; more = more && filter.Cursor != "" {
		filter.Cursor, err = s.Scan(filter, func(t *Task) bool {
			if sent := lastSent[[2]string{t.Owner, t.Run}]; sent != nil && !t.Program {
				if t.Parent == "" {
					sent[t.RunStart] = max(sent[t.RunStart], t.CreatedMs)
				}
				if t.FinishedMs+receiveMs > sent[t.RunStart] && slices.ContainsFunc(t.ResultFiles, isChanges) {
					f.add(t)
				}
			}
			more = bytes.Compare(t.Key, first) > 0
			return more
		})
	}
	return err
}

// isChanges compares with taskpacks.ChangesType, which this package may not import.
func isChanges(f *File) bool { return f.Type == "application/vnd.pytasks.changes" }
