// Package shelljob has what pytasks exec and the nodes send to each other. Package command runs the jobs.
package shelljob

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"
	"unicode/utf8"

	"pytasks/taskpacks"
)

const (
	// MaxCommand limits Job.Command, in bytes. Linux allows 128 KiB for one argument of a program.
	MaxCommand = 127 << 10
	// MaxEntries limits the files and folders that go along with a command, and those that come back.
	MaxEntries = 100_000
)

// Job is the arguments of a task that runs a shell command.
type Job struct {
	Command Text `json:"command"` // for bash -c
	// Dir is the caller's working directory, without the first slash. The node creates it inside an empty
	// folder, so that paths with .. work. All paths of files are relative to it.
	Dir    Text            `json:"dir,omitempty"`
	Files  Tree            `json:"files,omitzero"`
	Stdin  *taskpacks.File `json:"stdin,omitempty"`
	Env    []Text          `json:"env,omitempty"`    // KEY=value
	Locale []Text          `json:"locale,omitempty"` // like Env, for variables that count only if the node has the locale
	Umask  string          `json:"umask,omitempty"`  // in octal; "" means the node's
}

// Outcome is the result of a Job. If the command has failed, it is the exception of the task's error.
type Outcome struct {
	Exit   int    `json:"exit"`             // 128 + Signal if there is one
	Signal int    `json:"signal,omitempty"` // that ended the command
	Stdout Stream `json:"stdout,omitzero"`
	Stderr Stream `json:"stderr,omitzero"`
	Files  Tree   `json:"files,omitzero"`     // what the command has created, changed or deleted
	Notes  []Text `json:"warnings,omitempty"` // why the outcome may differ from that of a local command

	Output []taskpacks.File `json:"output,omitempty"` // of a submitted program, in place of Stdout and Stderr
	Client Tree             `json:"client,omitzero"`  // of such a program; the next one of its run gets this as Job.Files
}

// LostPrefix begins the note of LostNote. A run shows only the first such note.
const LostPrefix = "a command wrote, or tried to write, outside of its folder, so these files do not come back: "

// LostNote returns the note about some paths.
func LostNote(paths []string) Text {
	const named = 5
	text := strings.Join(paths[:min(len(paths), named)], ", ")
	if len(paths) > named {
		text += " and more"
	}
	return Text(LostPrefix + text + "; write to a relative path inside the folder, or to a disk that the nodes share " +
		"(`pytasks up --shared PATH`), and use $TMPDIR for temporary files")
}

// Stream is the output of a command: a text if it is short, and otherwise a file.
type Stream struct {
	Text Text            `json:"text,omitempty"`
	File *taskpacks.File `json:"file,omitempty"`
}

// Text is any bytes. In JSON, it is a string if it is UTF-8, and otherwise {"base64": "..."}.
type Text string

type encodedText struct {
	Base64 []byte `json:"base64"`
}

// MarshalJSON implements json.Marshaler.
func (t Text) MarshalJSON() ([]byte, error) {
	if utf8.ValidString(string(t)) {
		return json.Marshal(string(t))
	}
	return json.Marshal(encodedText{[]byte(t)})
}

// UnmarshalJSON implements json.Unmarshaler.
func (t *Text) UnmarshalJSON(text []byte) error {
	if text[0] != '{' {
		return json.Unmarshal(text, (*string)(t))
	}
	var encoded encodedText
	err := json.Unmarshal(text, &encoded)
	*t = Text(encoded.Base64)
	return err
}

// The values of Entry.Kind.
const (
	KindFile    = ""
	KindFolder  = "folder"
	KindLink    = "link"
	KindDeleted = "deleted" // only in an Outcome
)

// Entry is a file, a folder or a symbolic link.
type Entry struct {
	Path    Text            `json:"path"`
	Kind    string          `json:"kind,omitempty"`
	Mode    fs.FileMode     `json:"mode,omitempty"`     // only the permissions
	Time    int64           `json:"modified,omitempty"` // of a file, in nanoseconds since 1970
	Target  Text            `json:"target,omitempty"`   // of a link
	Content *taskpacks.File `json:"content,omitempty"`  // nil if the file is empty or in an archive
	Size    int64           `json:"-"`                  // of a file, in bytes; only for Split and WriteArchive
}

// NewEntry describes a regular file or a folder.
func NewEntry(path string, info fs.FileInfo) Entry {
	if info.IsDir() {
		return Entry{Path: Text(path), Kind: KindFolder, Mode: info.Mode().Perm()}
	}
	return Entry{Path: Text(path), Mode: info.Mode().Perm(), Time: info.ModTime().UnixNano(), Size: info.Size()}
}

// Create makes the entry as name in root, with the folders above it. It replaces no file, and follows no link out of root.
func (e Entry) Create(root *os.Root, name string, content io.Reader) error {
	if err := root.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}
	switch e.Kind {
	case KindFolder:
		if err := root.MkdirAll(name, 0o755); err != nil {
			return err
		}
		return root.Chmod(name, e.Mode.Perm()|0o700)
	case KindLink:
		return root.Symlink(string(e.Target), name)
	}
	file, err := root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(file, content)
	err = errors.Join(err, file.Chmod(e.Mode.Perm()), file.Close())
	if err != nil || e.Time == 0 {
		return err
	}
	return root.Chtimes(name, time.Time{}, time.Unix(0, e.Time))
}

// Tree is a set of entries. A task can refer to only so many files, so many small ones are in archives.
type Tree struct {
	Entries  []Entry          `json:"entries,omitempty"`
	Archives []taskpacks.File `json:"archives,omitempty"` // from WriteArchive
}

// MaxListed is how many entries need no archive.
const MaxListed = 32

const (
	minListedSize  = 4 << 20   // files of this size are never in an archive
	maxArchiveSize = 256 << 20 // of the contents of one archive
	deletedRecord  = "PYTASKS.deleted"
)

// Split decides which entries a Tree lists, and which go into each of its archives.
func Split(entries []Entry) (listed []Entry, archives [][]Entry) {
	if len(entries) <= MaxListed {
		return entries, nil
	}
	var size int64
	for _, e := range entries {
		if e.Size >= minListedSize {
			listed = append(listed, e)
			continue
		}
		if size += e.Size; archives == nil || size > maxArchiveSize {
			archives, size = append(archives, nil), e.Size
		}
		archives[len(archives)-1] = append(archives[len(archives)-1], e)
	}
	return listed, archives
}

// WriteArchive writes entries as a tar file. The same entries give the same bytes.
func WriteArchive(w io.Writer, entries []Entry, open func(Entry) (io.ReadCloser, error)) error {
	archive := tar.NewWriter(w)
	for _, e := range entries {
		h := &tar.Header{
			Typeflag: tar.TypeReg, Name: string(e.Path), Mode: int64(e.Mode), ModTime: time.Unix(0, e.Time), Size: e.Size,
			Format: tar.FormatPAX,
		}
		switch e.Kind {
		case KindFolder:
			h.Typeflag = tar.TypeDir
		case KindLink:
			h.Typeflag, h.Linkname = tar.TypeSymlink, string(e.Target)
		case KindDeleted:
			h.PAXRecords = map[string]string{deletedRecord: "1"}
		}
		err := archive.WriteHeader(h)
		if err == nil && e.Size > 0 {
			var content io.ReadCloser
			if content, err = open(e); err == nil {
				_, err = io.Copy(archive, content)
				err = errors.Join(err, content.Close(), archive.Flush()) // Flush fails if the file has shrunk
			}
		}
		if err != nil {
			return fmt.Errorf("%s: %w", e.Path, err)
		}
	}
	return archive.Close()
}

// Each calls visit for each entry, with the content if it is a file. Paths are as the sender wrote them, so
// visit must check them.
func (t *Tree) Each(open func(taskpacks.File) (io.ReadCloser, error), visit func(Entry, io.Reader) error) error {
	with := func(f taskpacks.File, read func(io.Reader) error) error {
		content, err := open(f)
		if err != nil {
			return err
		}
		defer content.Close()
		return read(content)
	}
	for _, f := range t.Archives {
		if err := with(f, func(r io.Reader) error { return EachInArchive(r, visit) }); err != nil {
			return err
		}
	}
	for _, e := range t.Entries {
		var err error
		if e.Content == nil {
			err = visit(e, io.MultiReader())
		} else {
			err = with(*e.Content, func(r io.Reader) error { return visit(e, r) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// EachInArchive is Tree.Each for one result of WriteArchive.
func EachInArchive(r io.Reader, visit func(Entry, io.Reader) error) error {
	archive := tar.NewReader(r)
	for {
		h, err := archive.Next()
		if err == io.EOF {
			_, err = io.Copy(io.Discard, r) // a reader may check the content at its end
			return err
		}
		if err != nil && !errors.Is(err, tar.ErrInsecurePath) {
			return fmt.Errorf("read an archive of files: %w", err)
		}
		e := Entry{Path: Text(h.Name), Mode: fs.FileMode(h.Mode).Perm(), Time: h.ModTime.UnixNano()}
		switch {
		case h.Typeflag == tar.TypeDir:
			e.Kind = KindFolder
		case h.Typeflag == tar.TypeSymlink:
			e.Kind, e.Target = KindLink, Text(h.Linkname)
		case h.PAXRecords[deletedRecord] != "":
			e.Kind = KindDeleted
		}
		if err := visit(e, archive); err != nil {
			return err
		}
	}
}
