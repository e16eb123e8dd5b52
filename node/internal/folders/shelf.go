package folders

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// shelf has the versions of one user, and their files. Users share nothing, so a node need not check the hashes that
// a user sends: a wrong one harms nobody else.
type shelf struct {
	store *Store
	dir   string // has the folders files and versions

	opened   sync.Once
	err      error         // of open
	files    *os.File      // the folder
	building chan struct{} // has an element while a version is built
	checking sync.Mutex    // held by check, so that nobody takes a file that is being checked for an empty one
	used     atomic.Int64  // bytes

	mu       sync.Mutex // guards the following, and is held while unused files are removed
	objects  map[slot]*object
	unknown  map[slot]int64 // sizes of the files from before the node's start, until they are checked
	blocks   map[Hash]place
	pages    map[Hash]*page
	versions map[Hash]*version
	layouts  []*layout // the oldest first
	lastPut  time.Time
	added    chan struct{} // closed by the next addPart; nil if nobody waits for that
}

// object is a file of a shelf. The shelf's mu guards its fields.
type object struct {
	writing  sync.RWMutex // shared for writing, and exclusive for sealing
	parts    []part
	charged  int64 // its share of shelf.used
	isSealed bool  // it has the content, the mode and the time of its entry, and never changes again
	isSynced bool
	isOutput bool // a call has made it
	created  time.Time
}

// part is a block in a file.
type part struct {
	block
	offset int64
}

// place says where a shelf has a block.
type place struct {
	slot         slot
	offset, size int64
}

// version is a folder at one moment.
type version struct {
	id   Hash
	head head
	text []byte // of the head
	// data has one for each of head.Data. Those are only parts of this version, and have no life of their own.
	data []*version

	// The shelf's mu guards these. pages does not change once isWhole is set.
	pages     [pageCount]*page
	isWhole   bool
	isSynced  bool
	isChecked bool // no files from before the node's start are left to check
	hasFailed bool // a call has failed with it on this node, so its owner may want to debug that
	users     int
	usedAt    time.Time
	build     *build // nil unless it is under way
}

func (v *version) lookup(path string) *entry {
	if p := v.pages[pageOf(path)]; p != nil {
		return p.entries[path]
	}
	return nil
}

// allPages yields the pages of the folder and of its data folders. One that has not been read is nil.
func (v *version) allPages() iter.Seq2[pageRef, *page] {
	return func(yield func(pageRef, *page) bool) {
		for _, part := range append([]*version{v}, v.data...) {
			for _, ref := range part.head.Pages {
				if !yield(ref, part.pages[ref.Number]) {
					return
				}
			}
		}
	}
}

// entries yields those of the folder, and allEntries also those of its data folders.
func (v *version) entries() iter.Seq[*entry]    { return entriesOf(slices.All(v.pages[:])) }
func (v *version) allEntries() iter.Seq[*entry] { return entriesOf(v.allPages()) }

func entriesOf[K any](pages iter.Seq2[K, *page]) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		for _, p := range pages {
			if p == nil {
				continue
			}
			for _, e := range p.entries {
				if !yield(e) {
					return
				}
			}
		}
	}
}

func (e *entry) parts() []part {
	parts, offset := make([]part, len(e.blocks)), int64(0)
	for i, b := range e.blocks {
		parts[i], offset = part{b, offset}, offset+b.size
	}
	return parts
}

// open reads what the shelf had before the node's start.
func (sh *shelf) open() (err error) {
	sh.objects, sh.unknown, sh.blocks = map[slot]*object{}, map[slot]int64{}, map[Hash]place{}
	sh.pages, sh.versions = map[Hash]*page{}, map[Hash]*version{}
	for _, name := range []string{"files", "versions"} {
		if err := os.MkdirAll(filepath.Join(sh.dir, name), 0o700); err != nil {
			return err
		}
	}
	if sh.files, err = os.Open(filepath.Join(sh.dir, "files")); err != nil {
		return err
	}
	files, err := sh.files.Readdir(-1)
	for _, info := range files {
		if name, _ := hex.DecodeString(info.Name()); len(name) == len(slot{}) {
			sh.unknown[slot(name)] = info.Size() + fileCost
			sh.charge(info.Size() + fileCost)
		}
	}
	heads, headsErr := os.ReadDir(filepath.Join(sh.dir, "versions"))
	for _, file := range heads {
		if sh.openVersion(file) != nil { // after a loss of power, it may be incomplete
			os.Remove(filepath.Join(sh.dir, "versions", file.Name()))
		}
	}
	return errors.Join(err, headsErr)
}

func (sh *shelf) openVersion(file fs.DirEntry) error {
	v := new(version)
	info, err := file.Info()
	if err = errors.Join(err, v.id.UnmarshalText([]byte(file.Name()))); err != nil {
		return err
	}
	if v.text, err = os.ReadFile(sh.pathOf(v.id)); err != nil {
		return err
	}
	if v.head, err = parseHead(v.id, v.text); err != nil {
		return err
	}
	v.data = v.head.dataVersions()
	for ref := range v.allPages() {
		sh.check(ref.asEntry())
	}
	if err := sh.readPages(v); err != nil {
		return err
	}
	v.usedAt, sh.versions[v.id] = info.ModTime(), v
	sh.charge(v.cost())
	return nil
}

func (sh *shelf) pathOf(id Hash) string { return filepath.Join(sh.dir, "versions", id.String()) }

func (sh *shelf) openFile(s slot, flags int) (*os.File, error) {
	return openAt(int(sh.files.Fd()), s.String(), flags)
}

// openAt opens a file in a folder, but no link. It does not wait for a named pipe.
func openAt(dir int, name string, flags int) (*os.File, error) {
	fd, err := unix.Openat(dir, name, flags|unix.O_CLOEXEC|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: name, Err: err}
	}
	return os.NewFile(uintptr(fd), name), nil
}

// objectOf returns the object in a slot, which it adds if necessary. mu is held.
func (sh *shelf) objectOf(s slot) *object {
	o := sh.objects[s]
	if o == nil {
		o = &object{created: time.Now(), charged: sh.unknown[s]}
		if _, isOld := sh.unknown[s]; isOld {
			_ = unix.Fchmodat(int(sh.files.Fd()), s.String(), 0o600, 0) // it may be read-only; opening reports errors
		}
		sh.objects[s] = o
		delete(sh.unknown, s)
	}
	return o
}

// addPart notes that a file has a block. mu is held.
func (sh *shelf) addPart(s slot, o *object, p part) {
	o.parts, sh.blocks[p.hash] = append(o.parts, p), place{s, p.offset, p.size}
	if sh.added != nil {
		close(sh.added)
		sh.added = nil
	}
}

// check finds out which blocks of an entry a file from before the node's start has. Most files are never synced.
func (sh *shelf) check(e *entry) {
	sh.checking.Lock()
	defer sh.checking.Unlock()
	sh.mu.Lock()
	_, isOld := sh.unknown[e.slot]
	if !isOld {
		sh.mu.Unlock()
		return
	}
	o := sh.objectOf(e.slot)
	sh.mu.Unlock()
	file, err := sh.openFile(e.slot, os.O_RDONLY)
	if err != nil {
		return
	}
	defer file.Close()
	for _, p := range e.parts() {
		sum := sha256.New()
		if _, err := copyBuffered(sum, io.NewSectionReader(file, p.offset, p.size)); err == nil && Hash(sum.Sum(nil)) == p.hash {
			sh.mu.Lock()
			sh.addPart(e.slot, o, p)
			sh.mu.Unlock()
		}
	}
}

var buffers = sync.Pool{New: func() any { return new([256 << 10]byte) }}

// copyBuffered is io.Copy without a new buffer for each of many small files.
func copyBuffered(to io.Writer, from io.Reader) (int64, error) {
	buf := buffers.Get().(*[256 << 10]byte)
	defer buffers.Put(buf)
	return io.CopyBuffer(to, from, buf[:])
}

// put writes a block into a file. It may leave content unread. If that is a file, both may share their disk space.
func (sh *shelf) put(s slot, p part, content io.Reader) error {
	sh.mu.Lock()
	o := sh.objectOf(s)
	sh.lastPut = time.Now()
	sh.mu.Unlock()
	o.writing.RLock()
	defer o.writing.RUnlock()
	sh.mu.Lock()
	isKnown, cost := o.isSealed || slices.Contains(o.parts, p), p.size
	if o.charged == 0 {
		cost += fileCost
	}
	sh.mu.Unlock()
	if isKnown {
		return nil
	}
	if err := sh.store.needDisk(cost); err != nil {
		return err
	}
	if err := sh.reserve(cost); err != nil {
		return err
	}
	err := sh.write(s, p, content)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.objects[s] != o { // it was removed to make room, so the version will lack the block
		sh.charge(-cost)
	} else if o.charged += cost; err == nil && p.size > 0 {
		sh.addPart(s, o, p)
	}
	return asDiskFull(err)
}

func (sh *shelf) write(s slot, p part, content io.Reader) error {
	file, err := sh.openFile(s, os.O_WRONLY|os.O_CREATE)
	if err != nil {
		return err
	}
	var n int64
	if source, ok := content.(*os.File); !ok {
		n, err = copyBuffered(io.NewOffsetWriter(file, p.offset), io.LimitReader(content, p.size))
	} else if _, err = file.Seek(p.offset, io.SeekStart); err == nil {
		n, err = io.Copy(file, io.LimitReader(source, p.size))
	}
	if err == nil && n < p.size {
		err = io.ErrUnexpectedEOF
	}
	return errors.Join(err, file.Close())
}

// openBlock returns a file whose next bytes are a block. The error is fs.ErrNotExist if the shelf lacks it.
func (sh *shelf) openBlock(hash Hash) (file *os.File, size int64, err error) {
	sh.mu.Lock()
	at, ok := sh.blocks[hash]
	sh.mu.Unlock()
	if !ok {
		return nil, 0, fs.ErrNotExist
	}
	if file, err = sh.openFile(at.slot, os.O_RDONLY); err != nil {
		return nil, 0, err
	}
	if _, err := file.Seek(at.offset, io.SeekStart); err != nil {
		return nil, 0, errors.Join(err, file.Close())
	}
	return file, at.size, nil
}

// appendBlock appends the content of a block. After an error, it returns b.
func (sh *shelf) appendBlock(b []byte, hash Hash) ([]byte, error) {
	file, size, err := sh.openBlock(hash)
	if err != nil {
		return b, err
	}
	defer file.Close()
	longer := slices.Grow(b, int(size))[:len(b)+int(size)]
	if _, err := io.ReadFull(file, longer[len(b):]); err != nil {
		return b, fmt.Errorf("read a block: %w", err)
	}
	return longer, nil
}

// readPages sets the pages of a version. The shelf has their blocks.
func (sh *shelf) readPages(v *version) error {
	for _, data := range v.data {
		if err := sh.readPages(data); err != nil {
			return err
		}
	}
	count := 0
	for _, ref := range v.head.Pages {
		sh.mu.Lock()
		p := sh.pages[ref.Hash]
		sh.mu.Unlock()
		if p == nil {
			text, err := sh.appendBlock(nil, ref.Hash)
			if err != nil {
				return err
			}
			if p, err = parsePage(ref.Number, text); err != nil {
				return err
			}
		}
		if count += len(p.entries); count > MaxEntries {
			return invalid("it has more than %d entries", MaxEntries)
		}
		sh.mu.Lock()
		sh.pages[ref.Hash], v.pages[ref.Number] = p, p
		sh.mu.Unlock()
	}
	return nil
}

// setTime sets the modification time of a file in a folder, in nanoseconds.
func setTime(dir int, name string, mtime int64) error {
	times := []unix.Timespec{unix.NsecToTimespec(time.Now().UnixNano()), unix.NsecToTimespec(mtime)}
	return unix.UtimesNanoAt(dir, name, times, unix.AT_SYMLINK_NOFOLLOW)
}
