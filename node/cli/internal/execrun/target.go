package execrun

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks/shelljob"
)

// target is the folder that files come back to. Nodes choose the paths, so all access goes through root. A file
// that cannot have its path is kept in a folder beside the others.
type target struct {
	root      *os.Root
	names     localfile.Names
	overwrite bool
	keptDir   string            // in root; created when it is first needed
	leftovers map[string]string // SHA-256 by path: files of commands that failed in an earlier run, which may be replaced
	// isBlind reports whether the current command may have appended to a file that it did not get. It may be nil.
	isBlind func(name string) bool
	// isReused says that the result of the current command is from an earlier start.
	isReused bool
	// onCreate is called before a file or folder gets a path that was free. For a folder, digest is "". It may be nil.
	onCreate func(name, digest string)
	created  map[string]string // like leftovers: files from earlier starts of a named run, whose paths count as free
	// replace is localfolder.Folder.Replace. It returns errNoUndo if this machine cannot do that.
	replace func(name, from string) (why string, err error)

	written map[localfile.ID]int // the number of the command that has written each file
	same    int                  // how many files existed already with the same content
}

func (t *target) idOf(name string) localfile.ID { return localfile.IDAt(t.root.Name() + "/" + name) }

// saved says what has become of an entry.
type saved struct {
	digest  string // of a file that now has its path
	problem string // why it does not have its path, and where it is
	note    string // something else that the user should know
}

const outside = "is outside the target folder"

var errNoUndo = errors.New("an undo needs Python")

// save stores an entry of the command with this number. An error means that the content is not on this machine.
func (t *target) save(number int, e shelljob.Entry, content io.Reader) (s saved, err error) {
	name, why := string(e.Path), ""
	if path.Clean(name) != name || strings.Contains(name, "\x00") || !filepath.IsLocal(localfile.Legal(name)) {
		why = outside
	} else {
		name = t.names.Local(name)
	}
	dir := path.Dir(name)
	if e.Kind == shelljob.KindFolder {
		dir = name
	}
	_, missing := t.root.Lstat(dir)
	if why == "" {
		if err := t.makeFolder(dir); err != nil {
			why = "cannot be created: " + cause(err)
		}
	}
	if e.Kind == shelljob.KindFolder {
		if why != "" {
			return saved{problem: fmt.Sprintf("the folder %s %s", name, why)}, nil
		}
		if missing != nil {
			err = t.root.Chmod(name, e.Mode.Perm()|0o700)
		}
		return s, err
	}
	temp := ".pytasks-" + rand.Text()
	if why == "" {
		if s.digest, why, err = t.create(path.Join(dir, temp), e, content); why == "" {
			temp = path.Join(dir, temp)
		}
	}
	if why != "" {
		if e.Kind == shelljob.KindLink { // a link in the kept folder could lead anywhere
			e.Mode, content = 0o644, strings.NewReader(string(e.Target)+"\n")
		}
		e.Kind = shelljob.KindFile
		var again string
		if _, again, err = t.create(temp, e, content); again != "" {
			err = fmt.Errorf("%s %s", name, again)
		}
	}
	if err != nil {
		_ = t.remove(temp) // it may not exist
		return saved{}, err
	}
	if why == "" {
		t.announce(name, s.digest)
		why, s.note = t.place(number, temp, name, s.digest)
	}
	if why != "" {
		s = saved{problem: fmt.Sprintf("%s %s; the new one is %s", name, why, t.keep(number, temp, name))}
	}
	return s, nil
}

// makeFolder creates a folder, and those around it.
func (t *target) makeFolder(name string) error {
	for dir := name; dir != "." && t.announce(dir, ""); {
		dir = path.Dir(dir)
	}
	return t.root.MkdirAll(name, 0o777)
}

// announce calls onCreate if a path is free, and reports whether it has done so.
func (t *target) announce(name, digest string) bool {
	if t.onCreate == nil {
		return false
	}
	if _, err := t.root.Lstat(name); !errors.Is(err, fs.ErrNotExist) && (digest == "" || t.created[name] == "") {
		return false
	}
	t.onCreate(name, digest)
	return true
}

// create writes a file or a link under a new name. If why is not empty, it has read nothing and left nothing.
func (t *target) create(name string, e shelljob.Entry, content io.Reader) (digest, why string, err error) {
	if e.Kind == shelljob.KindLink {
		if err := t.root.Symlink(string(e.Target), name); err != nil {
			return "", "cannot be created: " + cause(err), nil
		}
		_, err := t.root.Stat(name)
		if err != nil && !errors.Is(err, fs.ErrNotExist) || !filepath.IsLocal(path.Join(path.Dir(name), string(e.Target))) {
			return "", "is a link to a place that " + outside, t.remove(name)
		}
		return "link to " + string(e.Target), "", nil
	}
	file, err := t.root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return "", "cannot be created: " + cause(err), nil
	}
	sum := sha256.New()
	_, err = io.Copy(io.MultiWriter(file, sum), content)
	_ = file.Chmod(e.Mode.Perm()) // some file systems have no modes
	if err = errors.Join(err, file.Close()); err == nil && e.Time != 0 {
		_ = t.root.Chtimes(name, time.Time{}, time.Unix(0, e.Time)) // nor times
	}
	return hex.EncodeToString(sum.Sum(nil)), "", err
}

// place gives the file temp its name, or says why it cannot.
func (t *target) place(number int, temp, name, digest string) (why, note string) {
	mine, err := t.root.Lstat(temp)
	if err == nil {
		err = t.moveToNew(temp, name)
	}
	if errors.Is(err, fs.ErrExist) {
		var old fs.FileInfo
		if old, err = t.root.Lstat(name); err != nil {
			return "cannot be read: " + cause(err), ""
		}
		oldDigest, other := t.digestOf(name, old), t.written[t.idOf(name)]
		isSame := oldDigest == digest && old.Mode() == mine.Mode()
		isLeftover := oldDigest != "" && (oldDigest == t.leftovers[name] || oldDigest == t.created[name])
		switch {
		case other != 0 && isSame:
			_ = t.remove(temp) // we have just created it
			return "", fmt.Sprintf("several commands have written %s with the same content; it is here once", name)
		case other != 0:
			return fmt.Sprintf("was also written by command %d", other), ""
		case old.Mode().Type() != mine.Mode().Type():
			return "exists, and is another kind of file", ""
		case !isLeftover && old.Size() > 0 && t.isBlind != nil && t.isBlind(name):
			return "exists, and the command may append to it but did not get it (send it with --input, or delete it)", ""
		case (t.overwrite || isLeftover) && isSame:
			err = t.root.Rename(temp, name)
		case isLeftover && t.isReused && !t.overwrite:
			return "has been written since this reused command ran", ""
		case t.overwrite || isLeftover:
			if why, err = t.replace(name, temp); why != "" {
				return why, ""
			} else if errors.Is(err, errNoUndo) {
				note = fmt.Sprintf("%s is replaced; the old one is %s", name, t.keep(number, name, name))
				err = t.moveToNew(temp, name)
			} else if err == nil {
				_ = t.remove(temp) // only a link is still there
			}
		case isSame:
			t.same++
			err = t.remove(temp)
		default:
			return "exists (--overwrite replaces it)", ""
		}
	}
	if err != nil {
		return "cannot be created: " + cause(err), ""
	}
	t.written[t.idOf(name)] = number
	return "", note
}

// remove deletes a temporary file. Wine lacks the system call that os.Root uses for that.
func (t *target) remove(name string) error {
	err := t.root.Remove(name)
	if isWindows && err != nil {
		return os.Remove(filepath.Join(t.root.Name(), name))
	}
	return err
}

// has reports whether a path is a file or link with this digest, or a folder if digest is "".
func (t *target) has(name, digest string) bool {
	info, err := t.root.Lstat(name)
	return err == nil && info.IsDir() == (digest == "") && t.digestOf(name, info) == digest
}

// digestOf returns what create returns for the same file, or "".
func (t *target) digestOf(name string, info fs.FileInfo) (digest string) {
	if info.Mode().IsRegular() {
		if digest, _, err := digestOf(t.root.Open(name)); err == nil {
			return digest
		}
	} else if to, err := t.root.Readlink(name); err == nil {
		return "link to " + filepath.ToSlash(to)
	}
	return ""
}

// moveToNew renames a file, unless the new name exists.
func (t *target) moveToNew(from, to string) error {
	err := t.root.Link(from, to)
	if err == nil {
		return t.remove(from)
	}
	if _, err := t.root.Lstat(to); err == nil {
		return fs.ErrExist
	}
	return t.root.Rename(from, to) // the file system has no hard links
}

// keep moves a file to the kept folder, and returns its path for the user.
func (t *target) keep(number int, temp, name string) string {
	dir := path.Join(t.keptDir, strconv.Itoa(number))
	inside := localfile.Legal(path.Clean("/" + strings.ReplaceAll(name, "\x00", "")))
	for _, to := range []string{dir + inside, dir + "/" + strings.TrimPrefix(path.Base(temp), ".")} {
		if t.root.MkdirAll(path.Dir(to), 0o777) == nil && t.moveToNew(temp, to) == nil {
			return filepath.Join(t.root.Name(), to)
		}
	}
	return filepath.Join(t.root.Name(), temp)
}

// cause returns the text of an error without the operation and the path.
func cause(err error) string {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	return strings.Replace(err.Error(), "path escapes from parent", "a link leads out of the target folder", 1)
}

// replacer has the Python client replace files, so that `runs undo` can bring them back. It starts at the first one.
type replacer struct {
	python *localfolder.Folder // nil if it has not started, or cannot
	run    string              // "" until the first file
	count  int
}

func (p *replacer) close() {
	if p.python != nil {
		p.python.Close()
	}
}

// replace implements target.replace.
func (r *run) replace(ctx context.Context, name, from string) (why string, err error) {
	p := &r.replacer
	if p.run == "" {
		p.run = cmp.Or(r.name, r.tag)
		p.python, _ = localfolder.Open(ctx, localfolder.Option{}, userpython.Config{
			Python: r.findPython(), Say: r.Say,
		})
	}
	if p.python == nil {
		return "", errNoUndo
	}
	if why, err = p.python.Replace(ctx, p.run, r.Target, name, from); why == "" && err == nil {
		p.count++
	}
	return why, err
}
