package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"pytasks/cluster/disk"
	"pytasks/fsm/store"
)

// storeMark is a small file that tells whether the store may have lost writes. The store is written
// without waiting for the disk. If the process is killed, nothing is lost, because the kernel keeps
// the pages. If the machine goes down, some writes may be lost. So the store is trusted if it was
// closed cleanly, or if the machine has been up since it was opened, unless damage was found since
// then.
type storeMark struct {
	path   string
	bootID func() []byte // returns an id of this start of the machine, nil if unknown
}

const (
	// bootIDPath is a file with an id that changes each time the machine starts.
	bootIDPath = "/proc/sys/kernel/random/boot_id"
	cleanMark  = "closed"
	damageMark = "damaged"
)

// errMachineDown means that the store may have lost writes.
var errMachineDown = errors.New("the machine went down while the state was open")

func newStoreMark(dir string, bootID func() []byte) *storeMark {
	return &storeMark{filepath.Join(dir, "state.mark"), bootID}
}

func bootID() []byte {
	id, err := os.ReadFile(bootIDPath)
	if err != nil {
		return nil // not Linux: only a store that was closed cleanly is trusted
	}
	return bytes.TrimSpace(id)
}

// check returns why the store cannot be trusted: errMachineDown or store.ErrDamaged. It returns nil if
// the store can be trusted, or does not exist yet.
func (m *storeMark) check() (reason, err error) {
	mark, err := os.ReadFile(m.path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read state mark: %w", err)
	}
	id := m.bootID()
	switch {
	case string(mark) == cleanMark || id != nil && bytes.Equal(mark, id):
		return nil, nil
	case string(mark) == damageMark:
		return store.Damaged("the damage was found while the node was running"), nil
	}
	return errMachineDown, nil
}

func (m *storeMark) markOpen() error { return m.write(m.bootID()) }

func (m *storeMark) markClosed() error { return m.write([]byte(cleanMark)) }

func (m *storeMark) markDamaged() error { return m.write([]byte(damageMark)) }

// write replaces the mark and waits for the disk: the mark must be on disk before any write to the
// store that depends on it.
func (m *storeMark) write(mark []byte) error {
	tmp := m.path + ".new"
	err := disk.WriteSynced(tmp, mark)
	if err == nil {
		err = os.Rename(tmp, m.path)
	}
	if err == nil {
		err = disk.SyncDir(filepath.Dir(m.path))
	}
	if err != nil {
		return fmt.Errorf("write state mark: %w", err)
	}
	return nil
}

// discard removes the store if reason is that it cannot be trusted. Nothing gets lost, because the log
// and its snapshots have all the data. discard returns any other reason as its error.
func (s *State) discard(reason error) error {
	if !errors.Is(reason, store.ErrDamaged) && !errors.Is(reason, errMachineDown) {
		return reason
	}
	s.cfg.Logger.Warn("state discarded, rebuilding it from the log", "reason", reason)
	return removeStore(s.path())
}

func removeStore(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("discard state: %w", err)
	}
	return nil
}
