package outside

import (
	"bytes"
	"cmp"
	"compress/flate"
	"crypto/sha256"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

// fsm.Measured.Outside is the name of a record, which is a random word and the id of its task. That task also has the
// record, on a second line. It is "" if nobody has watched the task, or else one of these.
const (
	// Nothing means that the task's worker has read nothing.
	Nothing = "nothing"
	// Closed means that the task and its subtasks could read only their own files and those of the system.
	Closed = "closed"
)

const (
	// maxList limits the compressed paths of a record, and maxListText the same as text. Both are in bytes.
	maxList, maxListText = 64 << 10, 16 << 20
	// TooMany stands for the paths of a task that has exceeded a limit.
	TooMany = "one of too many files to list"
)

// Partial follows fsm.Measured.Outside if the result may depend on more files. The cache does not use such a result.
const Partial = "\npartial"

// record is JSON. A stamp for each path would make it too large, so it has one digest of them all.
type record struct {
	Node  string   `json:"node"`
	Prior string   `json:"prior,omitempty"`
	Roots []string `json:"roots"`
	List  []byte   `json:"list,omitempty"`  // each Aspect and path, with a zero byte; compressed
	Quick []byte   `json:"quick,omitempty"` // the digest of the stamps
	Sum   []byte   `json:"sum,omitempty"`   // the same, with the hashes of files in place of theirs
	Hints []byte   `json:"hints,omitempty"` // a byte for each part of Sum, only to name the path that has changed
}

// fill sets the fields about paths. hashes has those of some files, by their stamps.
func (r *record) fill(stamps map[read]string, hashes map[string]string) {
	reads := slices.SortedFunc(maps.Keys(stamps), func(a, b read) int {
		return cmp.Or(cmp.Compare(a.path, b.path), cmp.Compare(a.how, b.how))
	})
	var list bytes.Buffer
	packer, _ := flate.NewWriter(&list, flate.DefaultCompression) // nothing here can fail
	for _, one := range reads {
		if one.how == Content && hashes[stamps[one]] != "" {
			one.how = hashed
		}
		fmt.Fprintf(packer, "%c%s\x00", one.how, one.path)
	}
	if packer.Close(); list.Len()+len(reads) <= maxList && len(reads) <= maxPaths {
		r.List = list.Bytes()
		r.Quick, _ = sumOf(reads, func(one read) string { return stamps[one] })
		r.Sum, r.Hints = sumOf(reads, func(one read) string {
			if one.how != Content {
				return stamps[one]
			}
			return cmp.Or(hashes[stamps[one]], stamps[one])
		})
	}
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
		return TooMany
	}
	if quick, _ := sumOf(reads, read.freshStamp); bytes.Equal(quick, r.Quick) {
		return ""
	}
	sum, hints := sumOf(reads, func(one read) string {
		if one.how != hashed {
			return one.stamp()
		}
		hash, _ := hashOf(one.path, maxHashed)
		return hash
	})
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
