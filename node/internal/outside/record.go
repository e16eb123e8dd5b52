package outside

import (
	"bytes"
	"cmp"
	"compress/flate"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// fsm.Measured.Outside is the name of a record, which is a random word and the id of its task. That task also has the
// record, on a second line. It is "" if nobody has watched the task, or else one of these.
const (
	// Nothing means that the task's worker has read nothing.
	Nothing = "nothing"
	// Closed means that the node lets its tasks read only their own files and those of the system.
	Closed = "closed"
)

const (
	// maxList limits the compressed paths of a record, and maxListText the same as text. Both are in bytes.
	maxList, maxListText = 64 << 10, 16 << 20
	// tooMany stands for the paths of a task that has exceeded a limit.
	tooMany = "one of too many files to list"
	// denied is the stamp of a path that the node cannot look at.
	denied = "denied"
	// listed begins the stamp for the names in a folder.
	listed = "names "
)

// Aspect is the part of a path on which a call depends.
type Aspect byte

// These are the aspects. Each includes those before it.
const (
	Existence Aspect = '0' + iota
	Content          // of a file; a folder has none
	Names            // in a folder
)

type read struct {
	path string
	how  Aspect
}

// record is JSON. A stamp for each path would make it too large, so it has one digest of them all.
type record struct {
	Node  string   `json:"node"`
	Prior string   `json:"prior,omitempty"`
	Roots []string `json:"roots"`
	List  []byte   `json:"list,omitempty"`  // each Aspect and path, with a zero byte; compressed
	Sum   []byte   `json:"sum,omitempty"`   // of the stamps
	Hints []byte   `json:"hints,omitempty"` // a byte for each stamp, only to name the path that has changed
}

func encode(r record, stamps map[read]string) string {
	reads := slices.SortedFunc(maps.Keys(stamps), func(a, b read) int {
		return cmp.Or(cmp.Compare(a.path, b.path), cmp.Compare(a.how, b.how))
	})
	var list bytes.Buffer
	packer, _ := flate.NewWriter(&list, flate.DefaultCompression) // nothing here can fail
	for _, one := range reads {
		fmt.Fprintf(packer, "%c%s\x00", one.how, one.path)
	}
	if packer.Close(); list.Len()+len(reads) <= maxList && len(reads) <= maxPaths {
		r.List = list.Bytes()
		r.Sum, r.Hints = sumOf(reads, func(one read) string { return stamps[one] })
	}
	text, _ := json.Marshal(r)
	return string(text)
}

func sumOf(reads []read, stamp func(read) string) (sum, hints []byte) {
	all := sha256.New()
	for _, one := range reads {
		digest := sha256.Sum256([]byte(stamp(one)))
		all.Write(digest[:])
		hints = append(hints, digest[0])
	}
	return all.Sum(nil), hints
}

// firstChanged returns a path that differs on this node's disks, or "".
func (r *record) firstChanged() string {
	var reads []read
	list, _ := io.ReadAll(io.LimitReader(flate.NewReader(bytes.NewReader(r.List)), maxListText)) // then Sum differs
	for item := range strings.FieldsFuncSeq(string(list), func(c rune) bool { return c == 0 }) {
		reads = append(reads, read{item[1:], Aspect(item[0])})
	}
	if len(reads) == 0 || len(reads) != len(r.Hints) {
		return tooMany
	}
	sum, hints := sumOf(reads, read.freshStamp)
	for i, one := range reads {
		if hints[i] != r.Hints[i] {
			return strings.ToValidUTF8(one.path, "?")
		}
	}
	if !bytes.Equal(sum, r.Sum) {
		return "a file in " + strings.Join(r.Roots, " or ")
	}
	return ""
}

// stamp returns a text that changes with the aspect of the path. It has no device, so all nodes of a disk agree.
func (r read) stamp() string {
	var info unix.Stat_t
	switch err := unix.Stat(r.path, &info); {
	case err == unix.ENOENT || err == unix.ENOTDIR:
		return "missing"
	case err != nil || info.Mode&unix.S_IFMT == unix.S_IFDIR && unix.Stat(r.path+"/.", &info) != nil:
		return denied
	case r.how >= Content && info.Mode&unix.S_IFMT == unix.S_IFREG:
		return fmt.Sprint(info.Ino, info.Size, info.Mtim.Nano(), info.Ctim.Nano())
	case r.how < Names || info.Mode&unix.S_IFMT != unix.S_IFDIR:
		return fmt.Sprint("kind ", info.Mode&unix.S_IFMT)
	}
	entries, err := os.ReadDir(r.path)
	if err != nil {
		return denied
	}
	names := sha256.New()
	for _, e := range entries {
		if e.Name() != "__pycache__" {
			fmt.Fprint(names, e.Name(), "/", e.Type())
		}
	}
	return listed + string(names.Sum(nil))
}

// settledStamp first waits until a write would give a new file another time. Some disks count only seconds.
func (r read) settledStamp() string {
	var info unix.Stat_t
	if unix.Stat(r.path, &info) == nil && info.Mode&unix.S_IFMT == unix.S_IFREG && r.how >= Content {
		tick := 10 * time.Millisecond
		if info.Ctim.Nsec == 0 {
			tick = time.Second
		}
		if age := time.Since(time.Unix(0, info.Ctim.Nano())); age > -tick {
			time.Sleep(min(tick-age, tick))
		}
	}
	return r.stamp()
}

// freshStamp first opens a file, because NFS may otherwise answer with what it has known for a minute.
func (r read) freshStamp() string {
	if info, err := os.Stat(r.path); err == nil && info.Mode().IsRegular() {
		if file, err := os.OpenFile(r.path, os.O_RDONLY|unix.O_NONBLOCK, 0); err == nil {
			file.Close()
		}
	}
	return r.stamp()
}
