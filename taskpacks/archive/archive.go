// Package archive packs folders into archives, and unpacks them. We do not trust the authors of
// archives, so Unpack checks the whole archive before it writes anything.
//
// It supports zip and tar.gz. It does not unpack archives inside an archive. Start reading at
// Unpack.
package archive

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Limits limits what Unpack writes.
type Limits struct {
	Files int   // files and folders, including folders without their own entry; 0 means 10,000
	Bytes int64 // size of all files together, in a tar.gz including its headers; 0 means 1 GiB
	Ratio int64 // unpacked bytes for each byte of the archive; applies above 1 MiB; 0 means 200
	Path  int   // bytes of a path; 0 means 512
	Depth int   // folders above a file, including the top folder; 0 means 32
}

// ratioFrom is how many bytes Unpack writes regardless of Limits.Ratio, because a few repetitive
// lines compress better than any ratio allows.
const ratioFrom = 1 << 20

func (l Limits) withDefaults() Limits {
	return Limits{
		Files: cmp.Or(l.Files, 10_000),
		Bytes: cmp.Or(l.Bytes, 1<<30),
		Ratio: cmp.Or(l.Ratio, 200),
		Path:  cmp.Or(l.Path, 512),
		Depth: cmp.Or(l.Depth, 32),
	}
}

// bytes returns how many bytes an archive of this size may unpack to.
func (l Limits) bytes(size int64) int64 {
	if size > l.Bytes/l.Ratio { // size*l.Ratio could overflow
		return l.Bytes
	}
	return min(l.Bytes, max(ratioFrom, size*l.Ratio))
}

// Error describes why an archive is refused.
type Error struct {
	Entry  string // the name of the entry with the problem; "" means the whole archive
	Reason string // the rest of the sentence "the archive ..."
	Err    error  // the cause; may be nil
}

// Error returns a complete sentence.
func (e *Error) Error() string {
	text := "the archive " + e.Reason
	if e.Entry != "" {
		text = fmt.Sprintf("the archive's entry %.200q %s", e.Entry, e.Reason)
	}
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

// Unwrap returns e.Err.
func (e *Error) Unwrap() error { return e.Err }

// Unpack unpacks a zip or tar.gz file into dir, which must be empty. size is the size of the
// archive. If everything in it is in one top folder, as in archives from code hosts, Unpack leaves
// this folder out and returns its name as root.
//
// Files get the mode 0644, or 0755 if their owner may execute them. Folders get 0755. Times are not
// kept.
//
// Unpack returns an *Error if the archive is damaged, empty or exceeds a limit, or if it has an
// entry that is not a file or folder, that appears twice (upper and lower case count as the same),
// or whose path leads out of dir or is not valid on all systems. After any error, dir is empty.
func Unpack(r io.ReaderAt, size int64, dir string, l Limits) (root string, err error) {
	l = l.withDefaults()
	src, err := open(r, size, l)
	if err != nil {
		return "", err
	}
	return unpackSource(src, size, dir, l)
}

func unpackSource(src source, size int64, dir string, l Limits) (root string, err error) {
	target, err := os.OpenRoot(dir)
	if err != nil {
		return "", fmt.Errorf("unpack to %s: %w", dir, err)
	}
	defer target.Close()
	if entries, err := fs.ReadDir(target.FS(), "."); err != nil {
		return "", fmt.Errorf("unpack to %s: %w", dir, err)
	} else if len(entries) > 0 {
		return "", fmt.Errorf("unpack to %s: the folder must be empty, but it contains %s", dir, entries[0].Name())
	}

	plan := newPlan(l, l.bytes(size))
	if err := src(func(h header, _ opener) error { return plan.add(h) }); err != nil {
		return "", err
	}
	root, err = plan.finish()
	if err != nil {
		return "", err
	}
	if err := write(target, src, plan); err != nil {
		return "", errors.Join(err, empty(target))
	}
	return root, nil
}

// write reads the archive a second time and writes the entries in plan.
func write(target *os.Root, src source, plan *plan) error {
	n := 0
	err := src(func(h header, open opener) error {
		if n == len(plan.entries) || plan.entries[n].header != h {
			return &Error{Reason: "changed while it was being read"}
		}
		e := plan.entries[n]
		n++
		switch {
		case e.path == "":
			return nil
		case e.dir:
			return makeDir(target, e.path)
		}
		if err := makeDir(target, path.Dir(e.path)); err != nil {
			return err
		}
		return writeFile(target, e, open)
	})
	if err == nil && n < len(plan.entries) {
		err = &Error{Reason: "changed while it was being read"}
	}
	return err
}

// makeDir creates a folder and its parents. They get the same mode under any umask.
func makeDir(target *os.Root, name string) error {
	if name == "." {
		return nil
	}
	if info, err := target.Lstat(name); err == nil && info.IsDir() {
		return nil
	}
	if err := makeDir(target, path.Dir(name)); err != nil {
		return err
	}
	if err := target.Mkdir(name, dirMode); err != nil {
		return fmt.Errorf("unpack: %w", err)
	}
	return target.Chmod(name, dirMode)
}

// These are the modes of unpacked files and folders.
const (
	dirMode  fs.FileMode = 0o755
	fileMode fs.FileMode = 0o644
	execMode fs.FileMode = 0o755
)

// modeOf returns the mode for a file that had this mode in the archive.
func modeOf(mode fs.FileMode) fs.FileMode {
	if mode&0o100 != 0 {
		return execMode
	}
	return fileMode
}

func writeFile(target *os.Root, e entry, open opener) (err error) {
	body, err := open()
	if err != nil {
		return &Error{Entry: e.name, Reason: "cannot be read", Err: err}
	}
	defer body.Close()

	mode := modeOf(e.mode)
	// With O_EXCL, this does not follow a link that someone else may have created in the meantime.
	f, err := target.OpenFile(e.path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return fmt.Errorf("unpack: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if err := f.Chmod(mode); err != nil {
		return fmt.Errorf("unpack: %w", err)
	}
	from := &entryReader{entry: e.name, r: body}
	if n, err := io.Copy(f, from); err != nil {
		return fmt.Errorf("unpack: %w", err)
	} else if n != e.size {
		return &Error{Entry: e.name, Reason: fmt.Sprintf("has %d bytes, but its header says %d", n, e.size)}
	}
	return nil
}

// entryReader marks errors from reading the archive, to tell them from errors such as a full disk.
type entryReader struct {
	entry string
	r     io.Reader
}

func (r *entryReader) Read(p []byte) (int, error) {
	n, err := r.r.Read(p)
	if err != nil && err != io.EOF {
		err = &Error{Entry: r.entry, Reason: "is damaged or incomplete", Err: err}
	}
	return n, err
}

// empty removes everything in a folder.
func empty(root *os.Root) error {
	entries, err := fs.ReadDir(root.FS(), ".")
	for _, e := range entries {
		err = errors.Join(err, root.RemoveAll(e.Name()))
	}
	return err
}

// source is an open archive. It calls visit for each entry in order, until visit returns an error. It
// can be called again.
type source func(visit func(header, opener) error) error

// opener opens the content of the entry that is being visited.
type opener func() (io.ReadCloser, error)

// open detects the format of an archive and opens it.
func open(r io.ReaderAt, size int64, l Limits) (source, error) {
	var magic [4]byte
	n, err := r.ReadAt(magic[:min(size, int64(len(magic)))], 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, damaged(err)
	}
	switch {
	case bytes.HasPrefix(magic[:n], []byte("PK\x03\x04")), bytes.HasPrefix(magic[:n], []byte("PK\x05\x06")):
		z, err := OpenZip(r, size, l.Files)
		return func(visit func(header, opener) error) error { return eachInZip(z, visit) }, err
	case bytes.HasPrefix(magic[:n], []byte("\x1f\x8b")):
		return func(visit func(header, opener) error) error {
			return eachInTar(io.NewSectionReader(r, 0, size), l.bytes(size), visit)
		}, nil
	}
	return nil, &Error{Reason: "is neither a zip nor a tar.gz file"}
}

// OpenZip is zip.NewReader, which reads the names of all entries at once. It stops if there are far more than files.
func OpenZip(r io.ReaderAt, size int64, files int) (*zip.Reader, error) {
	const directory, perFile = 1 << 20, 512
	budget := &budgetReader{r: r, left: directory + perFile*int64(files), limit: files}
	z, err := zip.NewReader(budget, size)
	if err != nil {
		return nil, damaged(err)
	}
	budget.off = true
	return z, nil
}

// damaged converts an error from reading an archive to an *Error.
func damaged(err error) error {
	if refusal, ok := errors.AsType[*Error](err); ok {
		return refusal
	}
	return &Error{Reason: "is damaged or incomplete", Err: err}
}

// budgetReader returns an error after it has read more than left bytes. limit is the number of
// files, for the error.
type budgetReader struct {
	r     io.ReaderAt
	left  int64
	limit int
	off   bool // no limit any more
}

func (b *budgetReader) ReadAt(p []byte, at int64) (int, error) {
	n, err := b.r.ReadAt(p, at)
	if b.left -= int64(n); b.left < 0 && !b.off {
		return 0, tooMany(b.limit)
	}
	return n, err
}

func eachInZip(z *zip.Reader, visit func(header, opener) error) error {
	for _, f := range z.File {
		// A size that does not fit into an int64 becomes negative, and plan.add refuses that.
		h := newHeader(f.Name, f.Mode(), int64(f.UncompressedSize64))
		switch {
		case f.Flags&1 != 0:
			h.problem = "is encrypted"
		case f.Method != zip.Store && f.Method != zip.Deflate:
			h.problem = "uses an unsupported compression: use deflate"
		}
		if err := visit(h, f.Open); err != nil {
			return err
		}
	}
	return nil
}

// newHeader describes a file or folder, or something else that is refused.
func newHeader(name string, mode fs.FileMode, size int64) header {
	h := header{name: name, dir: mode.IsDir(), mode: mode.Perm(), size: size}
	switch {
	case mode&fs.ModeSymlink != 0:
		h.problem = linkProblem
	case mode.Type()&^fs.ModeDir != 0:
		h.problem = deviceProblem
	}
	if h.dir {
		h.size = 0
	}
	return h
}

const (
	linkProblem   = "is a link: replace it with the file itself"
	deviceProblem = "is neither a file nor a folder"
)

// eachInTar reads a tar.gz file. limit is for the whole unpacked tar file, in bytes.
func eachInTar(r io.Reader, limit int64, visit func(header, opener) error) error {
	z, err := gzip.NewReader(r)
	if err != nil {
		return damaged(err)
	}
	raw := &boundedReader{r: z, left: limit}
	t := tar.NewReader(raw)
	for {
		h, err := t.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			return damaged(err)
		}
		if h.Typeflag == tar.TypeXGlobalHeader {
			continue
		}
		if err := visit(headerOf(h), func() (io.ReadCloser, error) { return io.NopCloser(t), nil }); err != nil {
			return err
		}
	}
	// Only the checksum follows the last entry. Reading to the end verifies it.
	if _, err := io.Copy(io.Discard, raw); err != nil {
		return damaged(err)
	}
	return nil
}

func headerOf(t *tar.Header) header {
	h := header{name: t.Name, mode: t.FileInfo().Mode().Perm(), size: t.Size}
	switch t.Typeflag {
	case tar.TypeReg:
	case tar.TypeDir:
		h.dir, h.size = true, 0
	case tar.TypeSymlink:
		h.problem, h.link = linkProblem, t.Linkname
	case tar.TypeLink:
		h.problem = linkProblem
		h.link, _ = filepath.Rel(path.Dir(t.Name), t.Linkname)
	default:
		h.problem = deviceProblem
	}
	return h
}

// boundedReader returns an error after more than left bytes.
type boundedReader struct {
	r    io.Reader
	left int64
}

func (b *boundedReader) Read(p []byte) (int, error) {
	n, err := b.r.Read(p)
	if b.left -= int64(n); b.left < 0 {
		return 0, &Error{Reason: "is too large when unpacked"}
	}
	return n, err
}

// header describes an entry of an archive.
type header struct {
	name    string
	dir     bool
	mode    fs.FileMode // permissions only
	size    int64
	problem string // why the entry is refused, as the rest of a sentence; "" for files and folders
	link    string // where a link in a tar file leads, from the link's folder
}

// entry is an entry that passed all checks.
type entry struct {
	header
	path string // where to write it, relative to the target, with slashes; "" skips the entry
}

// plan lists what to unpack. It checks all entries before the first one is written.
type plan struct {
	limits  Limits
	bytes   int64 // how many more bytes the archive may contain
	entries []entry
	seen    map[string]seenPath // all files and folders by case-folded path, including folders without an entry
}

// seenPath is a path that an earlier entry uses.
type seenPath struct {
	path string
	dir  bool
}

// newPlan returns a plan for files with up to this many bytes in total.
func newPlan(l Limits, bytes int64) *plan {
	return &plan{limits: l, bytes: bytes, seen: make(map[string]seenPath)}
}

// add checks an entry and adds it to the plan.
func (p *plan) add(h header) error {
	refuse := func(reason string) error { return &Error{Entry: h.name, Reason: reason} }
	if len(p.entries) == p.limits.Files {
		return tooMany(p.limits.Files)
	}
	e := entry{header: h}
	name := strings.TrimPrefix(h.name, "./")
	if h.dir {
		name = strings.TrimSuffix(name, "/")
	}
	switch {
	case h.dir && (name == "" || name == "."): // "./", the folder itself
	case p.pathProblem(name) != "":
		return refuse(p.pathProblem(name))
	case name == macFolder || strings.HasPrefix(name, macFolder+"/"):
	case h.problem != "":
		return refuse(h.problem)
	case h.size < 0 || h.size > p.bytes:
		return refuse(fmt.Sprintf("makes the archive too large: it has %d bytes, but only %d are left", h.size, p.bytes))
	default:
		p.bytes -= h.size
		e.path = name
		if err := p.addPath(name, h.dir); err != nil {
			return err
		}
	}
	p.entries = append(p.entries, e)
	return nil
}

// macFolder contains files that macOS adds to archives and only macOS needs.
const macFolder = "__MACOSX"

// addPath records the path of a file or folder, and those of its parents.
func (p *plan) addPath(name string, dir bool) error {
	key := Fold(name)
	earlier, taken := p.seen[key]
	switch {
	case !taken && len(p.seen) == p.limits.Files:
		return tooMany(p.limits.Files)
	case !taken:
		p.seen[key] = seenPath{path: name, dir: dir}
		if above := path.Dir(name); above != "." {
			return p.addPath(above, true)
		}
		return nil
	case earlier.path != name:
		return &Error{Entry: name, Reason: fmt.Sprintf("differs from %q only in upper and lower case, "+
			"which some disks do not distinguish", earlier.path)}
	case earlier.dir != dir:
		return &Error{Entry: name, Reason: "is both a file and a folder"}
	case !dir:
		return &Error{Entry: name, Reason: "appears twice"}
	}
	return nil
}

// Fold returns the same text for names that differ only in upper and lower case. An archive cannot have both.
func Fold(name string) string { return strings.ToLower(strings.ToUpper(name)) }

func tooMany(limit int) error {
	return &Error{Reason: fmt.Sprintf("has more than %d files and folders", limit)}
}

// finish checks the whole plan. If there is a top folder, finish removes it from all paths and
// returns its name.
func (p *plan) finish() (root string, err error) {
	if !p.hasFile() {
		return "", &Error{Reason: "has no files"}
	}
	root = p.common()
	if root == "" {
		return "", nil
	}
	for i := range p.entries {
		e := &p.entries[i]
		e.path = strings.TrimPrefix(strings.TrimPrefix(e.path, root), "/")
	}
	return root, nil
}

func (p *plan) hasFile() bool {
	return slices.ContainsFunc(p.entries, func(e entry) bool { return e.path != "" && !e.dir })
}

// common returns the name of the top folder if everything is inside it, or "".
func (p *plan) common() string {
	common := ""
	for _, at := range p.seen {
		first, _, below := strings.Cut(at.path, "/")
		switch {
		case !below && !at.dir:
			return ""
		case common != "" && common != first:
			return ""
		}
		common = first
	}
	return common
}

// PathProblem returns why an archive cannot have this path, as the rest of a sentence, or "".
func PathProblem(path string) string { return newPlan(Limits{}.withDefaults(), 0).pathProblem(path) }

// pathProblem returns why a path is refused, as the rest of a sentence, or "". It accepts only
// paths that mean the same on every system.
func (p *plan) pathProblem(name string) string {
	const maxElement = 255 // limit of most file systems
	switch {
	case name == "":
		return "has no name"
	case len(name) > p.limits.Path:
		return fmt.Sprintf("has a path of %d bytes, but the limit is %d", len(name), p.limits.Path)
	case !utf8.ValidString(name):
		return "has a path that is not UTF-8"
	case strings.ContainsFunc(name, unicode.IsControl):
		return "has a control character in its path"
	case strings.Contains(name, `\`):
		return `has a \ in its path: use /`
	case name[0] == '/':
		return "has an absolute path"
	case len(name) > 1 && name[1] == ':':
		return "has a drive letter in its path"
	case strings.Count(name, "/") > p.limits.Depth:
		return fmt.Sprintf("is more than %d folders deep", p.limits.Depth)
	}
	for element := range strings.SplitSeq(name, "/") {
		switch {
		case element == "..":
			return "leads out of the pack's folder"
		case element == "" || element == ".":
			return "has an empty folder name or a . in its path"
		case len(element) > maxElement:
			return fmt.Sprintf("has a name of %d bytes, but the limit is %d", len(element), maxElement)
		}
	}
	return ""
}
