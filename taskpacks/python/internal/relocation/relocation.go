// Package relocation makes the files of a Python environment name its new folder instead of the old one.
//
// conda builds each package in a folder with a very long name. When it installs a compiled file, it writes the real
// prefix there and fills the rest of the string with zeros. So a longer prefix fits, too. conda-pack goes back to the
// files in conda's cache for this, but that may have been cleaned, and micromamba does not record which files they are.
package relocation

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// MaxPrefix is the length of the longest prefix that conda's packages have room for, in bytes.
	MaxPrefix = 250
	// maxPlaces limits how often a file may name a prefix, and with that how much it can grow.
	maxPlaces = 100_000
	// anyPython is how clients begin a program in Python, so that it is the same for all users.
	anyPython = "#!/usr/bin/env python\n"
)

// Move is the move of an environment.
type Move struct {
	From []string // the absolute paths under which the sender knows it
	To   string
}

// edit replaces the bytes from start to end.
type edit struct {
	start, end int
	text       string
}

var (
	endsInPath     = regexp.MustCompile(`/[\w.-]+$`)
	startsWithName = regexp.MustCompile(`^[\w.-]`)
	libraryFolder  = regexp.MustCompile(`^[^\x00:]*/lib(64)?/?[\x00:]`)
)

// find returns an edit for each old prefix in data, in order. "/env" is no prefix in "/usr/bin/env" or "/env2".
func (m Move) find(data []byte) (edits []edit) {
	for _, old := range m.From {
		for end := 0; len(edits) <= maxPlaces; {
			at := bytes.Index(data[end:], []byte(old))
			if at < 0 {
				break
			}
			start := end + at
			end = start + len(old)
			if !endsInPath.Match(data[max(0, start-MaxPrefix):start]) && !startsWithName.Match(data[end:]) {
				edits = append(edits, edit{start, end, m.To})
			}
		}
	}
	slices.SortFunc(edits, func(a, b edit) int { return cmp.Or(a.start-b.start, b.end-a.end) })
	return edits
}

// apply returns the pieces of the edited data. Of two edits that overlap, the first counts.
func apply(data []byte, edits []edit) (pieces [][]byte) {
	done := 0
	for _, e := range edits {
		if e.start >= done {
			pieces, done = append(pieces, data[done:e.start], []byte(e.text)), e.end
		}
	}
	return append(pieces, data[done:])
}

// Text returns a text with the new prefix.
func (m Move) Text(text string) string {
	return string(bytes.Join(apply([]byte(text), m.find([]byte(text))), nil))
}

// inText completes the edits of a text file. After "#!", a space would end the path.
func (m Move) inText(data []byte, edits []edit) []edit {
	switch hasSpace := strings.ContainsAny(m.To, " \t\n"); {
	case !hasSpace && bytes.HasPrefix(data, []byte(anyPython)):
		return slices.Insert(edits, 0, edit{0, len(anyPython), "#!" + m.To + "/bin/python\n"})
	case hasSpace && len(edits) > 0 && string(data[:edits[0].start]) == "#!" &&
		bytes.HasPrefix(data[edits[0].end:], []byte("/bin/")):
		edits[0].end, edits[0].text = edits[0].end+len("/bin/"), "/usr/bin/env -S "
	}
	return edits
}

// inBinary turns the result of find into edits that keep the size of the file with a name.
func (m Move) inBinary(name string, data []byte, found []edit) (edits []edit, err error) {
	origin := "$ORIGIN" + strings.Repeat("/..", strings.Count(name, "/"))
	for len(found) > 0 {
		start := found[0].start
		text, after, _ := bytes.Cut(data[start:], []byte{0})
		var inString []edit
		room := 0
		for ; len(found) > 0 && found[0].start < start+len(text); found = found[1:] {
			inString, room = append(inString, found[0]), room+max(0, MaxPrefix-(found[0].end-found[0].start))
		}
		if room <= len(after) && len(bytes.TrimLeft(after[:room], "\x00")) == 0 {
			moved, size := m.Text(string(text)), len(text)+room
			if len(moved) > size {
				return nil, fmt.Errorf("conda's programs need a folder with at most %d characters; start the node with a "+
					"shorter --data-dir", MaxPrefix)
			}
			edits = append(edits, edit{start, start + size, moved + strings.Repeat("\x00", size-len(moved))})
			continue
		}
		// The user has compiled this. There is no room, but the loader also finds libraries relative to the file.
		for _, e := range inString {
			if spare := e.end - e.start - len(origin); spare >= 0 && bytes.HasPrefix(data, []byte("\x7fELF")) &&
				libraryFolder.Match(data[e.end:min(len(data), e.end+unix.PathMax)]) {
				edits = append(edits, edit{e.start, e.end, origin + strings.Repeat("/", spare)})
			}
		}
	}
	return edits, nil
}

// File replaces a file below root, which is the folder To, if it names an old prefix. Its other hard links keep their
// content. checkSpace returns an error if the disk has no room for more bytes.
func (m Move) File(root *os.Root, name string, checkSpace func(size int64) error) error {
	info, err := root.Lstat(name)
	if err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return nil // another package has taken its place
	}
	old, err := root.Open(name)
	if err != nil {
		return err
	}
	defer old.Close()
	data, err := unix.Mmap(int(old.Fd()), 0, int(info.Size()), unix.PROT_READ, unix.MAP_PRIVATE) // it may have gigabytes
	if err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	defer unix.Munmap(data)
	edits := m.find(data)
	if len(edits) > maxPlaces {
		return fmt.Errorf("%s names the folder of its environment more than %d times", name, maxPlaces)
	} else if bytes.IndexByte(data, 0) < 0 {
		edits = m.inText(data, edits)
	} else {
		edits, err = m.inBinary(path.Clean(name), data, edits)
	}
	if len(edits) == 0 {
		return err
	}
	if err := cmp.Or(checkSpace(info.Size()), root.Remove(name)); err != nil {
		return err
	}
	file, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
	if err != nil {
		return err
	}
	for _, piece := range apply(data, edits) {
		if err == nil {
			_, err = file.Write(piece)
		}
	}
	// With another time, Python ignores the bytecode of the old content.
	return errors.Join(err, file.Close(), root.Chtimes(name, time.Time{}, info.ModTime().Add(-time.Minute)))
}
