package folders

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/fsm"
)

const (
	// maxBlock is the size of the largest block, and maxPage that of the largest page, in bytes.
	maxBlock, maxPage = 4 << 20, 16 << 20
	// MaxEntries limits the files, folders and links of a version.
	MaxEntries = 1_000_000
	// MaxData limits the data folders of a version. Each may have MaxEntries.
	MaxData = 16
	// pageCount is the number of pages. The CRC-32 of a path chooses its page, so a change rewrites only one.
	pageCount = 256
	// entrySize is the length of an entry without its path and its content, and blockSize that of a block in it.
	entrySize, blockSize = 41, 36
)

// Hash is the SHA-256 of a block, or the id of a version. The first half of an id stands for the content of the
// folder, and the second half is that of the SHA-256 of its head.
type Hash [32]byte

// MarshalText returns hexadecimal digits.
func (h Hash) MarshalText() ([]byte, error) { return hex.AppendEncode(nil, h[:]), nil }

// UnmarshalText reads 64 hexadecimal digits.
func (h *Hash) UnmarshalText(text []byte) error {
	if len(text) != 2*len(h) {
		return invalid("%.80q is not 64 hexadecimal digits", text)
	}
	_, err := hex.Decode(h[:], text)
	return err
}

func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// slot names the file of an entry on a shelf. Whoever reads a new file chooses one, before its content is known.
type slot [16]byte

func (s slot) String() string { return hex.EncodeToString(s[:]) }

func invalid(format string, args ...any) error {
	return fsm.ErrInvalid.WithMessage("the folder is not valid: " + fmt.Sprintf(format, args...))
}

// head describes a version.
type head struct {
	Root    string `json:"root"`    // the folder, as an absolute path of the caller's machine
	Dir     string `json:"dir"`     // the caller's working directory, in the same form
	Session string `json:"session"` // differs for each start of a program
	// Applied has, for each tree, the serial number of its last changes that this version contains.
	Applied map[string]int `json:"applied"`
	Pages   []pageRef      `json:"pages"`
	// Proof is the name of a file that the caller has just created in Root, and Inode is the number of Root. With
	// them, there are no pages, and tasks use the folder in place.
	Proof string `json:"proof"`
	Inode uint64 `json:"inode"`
	// Data has the folders that calls only read. Nodes before level 6 would ignore them.
	Data []dataRef `json:"data"`
}

// dataRef describes a data folder. It may be inside of the head's Root, whose pages then leave it out.
type dataRef struct {
	Root    string    `json:"root"`
	Pages   []pageRef `json:"pages"`
	Content string    `json:"content"` // the client's digest; the node only hands it to tasks
}

type pageRef struct {
	Number uint8 `json:"number"`
	Hash   Hash  `json:"hash"`
	Size   int64 `json:"size"`
}

// asEntry returns the form in which a page is stored and fetched.
func (p pageRef) asEntry() *entry {
	return &entry{kind: kindFile, mode: 0o600, size: p.Size, slot: slot(p.Hash[:]), blocks: []block{{p.Hash, p.Size}}}
}

func parseHead(id Hash, text []byte) (h head, err error) {
	if sum := sha256.Sum256(text); slot(sum[16:]) != slot(id[16:]) {
		return h, invalid("its head does not belong to its id")
	}
	if err := json.Unmarshal(text, &h); err != nil {
		return h, invalid("%v", err)
	}
	if len(h.Data) > MaxData || len(h.Data) > 0 && h.Proof != "" {
		return h, invalid("it has more than %d data folders, or any beside a proof", MaxData)
	}
	roots, lists := h.dataRoots(), [][]pageRef{h.Pages}
	for i, data := range h.Data {
		overlaps := func(other string) bool { return overlap(data.Root, other) }
		if isInside(h.Root, data.Root) || isInside(h.Dir, data.Root) || slices.ContainsFunc(roots[:i], overlaps) {
			return h, invalid("the data folder %.80q overlaps another one, or contains the program", data.Root)
		}
		lists = append(lists, data.Pages)
	}
	for _, dir := range append(roots, h.Root, h.Dir) {
		if !path.IsAbs(dir) || path.Clean(dir) != dir || h.Root == "/" || strings.Contains(dir, "\x00") {
			return h, invalid("%.80q is not an absolute path below /", dir)
		}
	}
	for _, pages := range lists {
		for i, p := range pages {
			if p.Size < 1 || p.Size > maxPage || i > 0 && p.Number <= pages[i-1].Number {
				return h, invalid("page %d is too large, or out of order", p.Number)
			}
		}
	}
	if h.Proof != "" && (path.Base(h.Proof) != h.Proof || !strings.HasPrefix(h.Proof, ".pytasks-")) {
		return h, invalid("%.80q is no proof", h.Proof)
	}
	return h, nil
}

func (h *head) dataRoots() (roots []string) {
	for _, data := range h.Data {
		roots = append(roots, data.Root)
	}
	return roots
}

// dataVersions returns a version without files for each data folder. Its id is the same wherever the same files are in a
// folder of that name, because a task may pass them on under another root.
func (h *head) dataVersions() (versions []*version) {
	for _, data := range h.Data {
		id := sha256.Sum256(fmt.Appendln(nil, path.Base(data.Root), data.Pages))
		versions = append(versions, &version{id: id, head: head{Root: data.Root, Pages: data.Pages}})
	}
	return versions
}

// The kinds of entries.
const kindNone, kindFile, kindFolder, kindLink = '-', 'f', 'd', 'l'

// entry is a file, a folder or a symbolic link. It never changes.
type entry struct {
	path   string // below the root, with slashes
	kind   byte
	mode   fs.FileMode // only the permissions
	mtime  int64       // of a file, in nanoseconds since 1970
	size   int64
	slot   slot
	target string // of a link
	blocks []block
}

type block struct {
	hash Hash
	size int64
}

// isSame reports whether a tree that has e needs no change to have other. Both may be nil.
func (e *entry) isSame(other *entry) bool {
	if e == nil || other == nil {
		return e == other
	}
	return e.kind == other.kind && e.slot == other.slot && e.mode == other.mode && e.target == other.target
}

// appendContent appends the kind of an entry, and 16 bytes that stand for its content. e may be nil.
func (e *entry) appendContent(b []byte) []byte {
	if e == nil {
		e = &entry{kind: kindNone}
	}
	sum := sha256.New()
	sum.Write([]byte(e.target))
	for i := range e.blocks {
		sum.Write(e.blocks[i].hash[:])
	}
	return append(append(b, e.kind), sum.Sum(nil)[:16]...)
}

// appendTo appends an entry without its blocks. In a page, they follow in place of the target.
func (e *entry) appendTo(b []byte) []byte {
	b = append(binary.BigEndian.AppendUint16(b, uint16(len(e.path))), e.kind)
	b = binary.BigEndian.AppendUint16(b, uint16(e.mode))
	b = binary.BigEndian.AppendUint64(b, uint64(e.mtime))
	b = append(binary.BigEndian.AppendUint64(b, uint64(e.size)), e.slot[:]...)
	b = binary.BigEndian.AppendUint32(b, uint32(len(e.target)))
	return append(append(b, e.path...), e.target...)
}

// page has the entries whose paths have the same pageOf.
type page struct {
	entries map[string]*entry
	isWhole bool // the shelf has sealed all of its files; guarded by shelf.building
}

func pageOf(path string) uint8 { return uint8(crc32.ChecksumIEEE([]byte(path))) }

func parsePage(number uint8, text []byte) (*page, error) {
	p, be := &page{entries: map[string]*entry{}}, binary.BigEndian
	for len(text) > 0 {
		if len(text) < entrySize || len(text) < entrySize+int(be.Uint16(text))+int(be.Uint32(text[37:])) {
			return nil, invalid("page %d ends inside an entry", number)
		}
		pathEnd := entrySize + int(be.Uint16(text))
		content := text[pathEnd : pathEnd+int(be.Uint32(text[37:]))]
		e := &entry{
			path: string(text[entrySize:pathEnd]), kind: text[2], mode: fs.FileMode(be.Uint16(text[3:])).Perm(),
			mtime: int64(be.Uint64(text[5:])), size: int64(be.Uint64(text[13:])), slot: slot(text[21:]),
		}
		if !e.setContent(content) || !filepath.IsLocal(e.path) || path.Clean(e.path) != e.path || e.path == "." ||
			pageOf(e.path) != number {
			return nil, invalid("the entry %.80q is wrong", e.path)
		}
		p.entries[e.path], text = e, text[pathEnd+len(content):]
	}
	return p, nil
}

// setContent reports whether the content fits the entry.
func (e *entry) setContent(content []byte) bool {
	if e.kind != kindFile {
		e.target, e.mode = string(content), e.mode|0o700
		return e.kind == kindLink || e.kind == kindFolder && len(content) == 0
	}
	left := e.size
	for ; len(content) >= blockSize; content = content[blockSize:] {
		b := block{Hash(content), int64(binary.BigEndian.Uint32(content[32:]))}
		if b.size < 1 || b.size > maxBlock {
			return false
		}
		e.blocks, left = append(e.blocks, b), left-b.size
	}
	return left == 0 && len(content) == 0
}
