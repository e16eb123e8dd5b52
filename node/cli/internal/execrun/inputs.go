package execrun

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/localenv"
	"pytasks/node/cli/internal/runview"
	"pytasks/node/client"
	"pytasks/node/internal/localfile"
	"pytasks/taskpacks"
	"pytasks/taskpacks/shelljob"
)

// Limits of a folder that goes along only because a word names it. The word may mean something else.
const (
	maxFoundEntries = 10_000
	maxFoundSize    = 1 << 30
)

// input is a local file or folder that goes along with commands.
type input struct {
	entries []shelljob.Entry // for a folder with its content, all of that
	isTree  bool
}

// finder decides which files go along with each command.
type finder struct {
	*Config
	scanner  *cmdline.Scanner
	warn     func(string)
	packages *localenv.Environment // may be nil
	inputs   map[inputKey]*input
	scripts  map[scriptKey]*script // nil for files that are none
	checked  map[string]bool       // programs
	root     string                // the folder that goes along as a whole, or ""
	data     []string              // and those that commands only read

	hasReplacedLink bool // see warnReplaced
}

type inputKey struct {
	path   string
	isTree bool
	isLink bool
}

// How sure it is that a text is the name of a file.
type certainty int

const (
	partOfWord certainty = iota // a folder with this name does not go along
	wholeWord
	requested // with --input
)

// systemFolders belong to the machine that runs a command, so nobody expects their files to go along.
var systemFolders = []string{"/bin", "/dev", "/lib", "/lib64", "/proc", "/sbin", "/sys", "/usr"}

// ignoresDot has programs for which "." is not the working directory.
var ignoresDot = []string{"cd", "cut", "echo", "jq", "mkdir", "printf", "tr", "yq"}

// find sets the program and the inputs of a job.
func (f *finder) find(j *job, args []string) error {
	words := f.scanner.Scan(j.command)
	if err := f.addNamed(j, words, args); err != nil {
		return err
	}
	return f.followScripts(j, words, args)
}

// addNamed adds the files that --input and the command name.
func (f *finder) addNamed(j *job, words cmdline.Words, args []string) error {
	j.program = words.Program
	f.checkVariables(words.Variables)
	var requests []string
	for _, t := range f.Inputs {
		requests = append(requests, t.Path(j.number, args))
	}
	if err := f.addAll(j, requests, requested); err != nil || f.OnlyInputs {
		return err
	}
	if words.Err != nil {
		f.warn("cannot tell which files the command names: " + words.Err.Error())
	}
	// An absolute argument matters only if the command has it as a word.
	relative := slices.DeleteFunc(slices.Clone(args), path.IsAbs)
	if err := f.addAll(j, slices.Concat(words.Whole, relative), wholeWord); err != nil {
		return err
	}
	return f.addAll(j, words.Parts, partOfWord)
}

// checkVariables warns about variables that have a value here, and another one or none on the node.
func (f *finder) checkVariables(names []string) {
	for _, name := range names {
		switch {
		case !f.staysHere(name):
		case name == "HOME":
			f.warn("on the node, ~ and $HOME are an empty folder, and files in it do not come back; use relative paths")
		default:
			f.warn(fmt.Sprintf("$%s does not have your value on the node; to send it, add --env %[1]s", name))
		}
	}
}

// staysHere reports whether a variable has a value here that commands do not get.
func (f *finder) staysHere(name string) bool {
	if f.packages != nil && name != "PATH" && slices.Contains(f.packages.Variables, name) {
		return false
	}
	isSet := func(v string) bool { return strings.HasPrefix(v, name+"=") }
	return (f.Getenv(name) != "" || name == "HOME" && f.home() != "") && !slices.ContainsFunc(f.Env, isSet) && !slices.ContainsFunc(f.Locale, isSet) &&
		name != "PWD" && name != "TMPDIR" && name != "_" && !strings.HasPrefix(name, "PYTASKS_")
}

func (f *finder) addAll(j *job, texts []string, c certainty) error {
	for _, text := range texts {
		if err := f.add(j, text, c); err != nil {
			return err
		}
	}
	return nil
}

// add lets a file go along if a text names one. It also adds the folders on the way to it, even if the file does
// not exist: the command may create it there.
func (f *finder) add(j *job, text string, c certainty) error {
	if c == wholeWord && !slices.ContainsFunc(j.inputs, func(in *input) bool { return in.isTree }) {
		f.checkProgramPath(text)
	}
	if f.root != "" {
		return f.checkOutside(text, c)
	}
	if path.IsAbs(text) {
		return f.checkAbsolute(text, c)
	}
	text, ok := f.addLinks(j, text, c)
	if !ok {
		return nil
	}
	f.addFolders(j, text)
	info, err := os.Stat(f.local(text))
	name := f.clean(text)
	switch {
	case (err != nil || text == "") && c == requested:
		return fmt.Errorf("--input %s: there is no such file or folder", cmdline.Quote(text))
	case err != nil || text == "":
	case isFile(info):
		j.add(f.single(name, info))
		return f.checkReadable(name)
	case c == partOfWord:
		if info.IsDir() && !isAncestor(name) && strings.Contains(text, "/") {
			j.add(f.single(name, info))
		}
	case !info.IsDir():
		return fmt.Errorf("%s is a pipe, a socket or a device, and cannot go along; "+
			"if the command does not need it, add --only-inputs", text)
	case isAncestor(name) && c != requested:
		isSent := func(in *input) bool { return in.isTree && string(in.entries[0].Path) == name }
		if !slices.Contains(ignoresDot, j.program) && !slices.ContainsFunc(j.inputs, isSent) {
			f.warn(fmt.Sprintf("on the node, the folder %s has only the files that the command names; "+
				"to send all of it, add --input %[1]s", name))
		}
	default:
		in, err := f.tree(name, info, c)
		if err != nil {
			return err
		}
		j.add(in)
	}
	return nil
}

// addFolders adds the folders on the way to a file, without their content.
func (f *finder) addFolders(j *job, text string) {
	for i := range len(text) {
		if text[i] != '/' {
			continue
		}
		info, err := os.Stat(f.local(text[:i]))
		if err != nil || !info.IsDir() {
			break
		}
		if name := f.clean(text[:i]); !isAncestor(name) {
			j.add(f.single(name, info))
		}
	}
}

// clean returns the shortest form of a relative path.
func (f *finder) clean(text string) string {
	return f.relative(path.Join(f.Dir, text))
}

// isAncestor reports whether a clean path is the working directory or a folder around it.
func isAncestor(name string) bool { return name == "." || path.Base(name) == ".." }

func (f *finder) checkReadable(name string) error {
	file, err := os.Open(f.local(name))
	if err != nil {
		return fmt.Errorf("cannot read %s: %s", name, cause(err))
	}
	return file.Close()
}

// checkAbsolute refuses a path that means something on this machine, because on a node it is another file.
func (f *finder) checkAbsolute(text string, c certainty) error {
	name := path.Clean(text)
	isIn := func(dir string) bool { return isInside(name, dir) }
	exists := func(name string) bool { _, err := os.Lstat(localfile.Native(name)); return err == nil && name != "/" }
	fd, isPipe := strings.CutPrefix(name, "/dev/fd/")
	switch {
	case c == requested:
		return fmt.Errorf("--input %s: use a relative path, such as %s", text, f.relative(name))
	case isPipe && len(fd) > 1:
		return fmt.Errorf("%s is a pipe of your shell; put <(...) inside the quotes of the command", text)
	case slices.ContainsFunc(f.Shared, isIn), !exists(name) && !exists(path.Dir(name)):
		return nil
	case slices.ContainsFunc(systemFolders, isIn) && (f.Dir == "/" || !isIn(f.Dir)): // a project may be in /usr/src
		return nil
	}
	if local := localfile.Native(name); filepath.VolumeName(local) != "" {
		return f.refuseDrive(local, c)
	}
	shared := name
	if info, err := os.Stat(localfile.Native(name)); (err != nil || !info.IsDir()) && path.Dir(name) != "/" {
		shared = path.Dir(name)
	}
	if c == partOfWord {
		f.warn(fmt.Sprintf("paths in %s mean the node's files, and not yours; if that is right, add --shared %[1]s", shared))
		return nil
	}
	if f.root != "" {
		return fmt.Errorf("%s is outside of the folder %s, so on a node it means the node's file. Name its folder with "+
			"--data, pass a folder that contains both, or add --shared %s if the nodes have that folder, too",
			text, f.root, cmdline.Quote(shared))
	}
	return fmt.Errorf("%s is an absolute path, so on a node it means the node's file. Write %s to use yours, or add "+
		"--shared %s if the nodes have that folder, too", text, cmdline.Quote(f.relative(name)), cmdline.Quote(shared))
}

func (f *finder) relative(absolute string) string {
	name, _ := filepath.Rel(f.Dir, absolute) // cannot fail for absolute paths
	return filepath.ToSlash(name)
}

// single returns the input for a file, or for a folder without its content.
func (f *finder) single(name string, info fs.FileInfo) *input {
	key := inputKey{path: name}
	if f.inputs[key] == nil {
		f.inputs[key] = &input{entries: []shelljob.Entry{f.newEntry(name, info)}}
	}
	return f.inputs[key]
}

// tree returns the input for a folder with its content. Links in it stay links.
func (f *finder) tree(name string, info fs.FileInfo, c certainty) (*input, error) {
	key := inputKey{path: name, isTree: true}
	if f.inputs[key] != nil {
		return f.inputs[key], nil
	}
	in, size := &input{isTree: true, entries: []shelljob.Entry{f.newEntry(name, info)}}, int64(0)
	top := f.local(name) + string(filepath.Separator) // with the slash, WalkDir enters a link to a folder
	err := filepath.WalkDir(top, func(local string, d fs.DirEntry, err error) error {
		if err != nil || local == top {
			return err
		}
		inside, _ := filepath.Rel(top, local) // cannot fail for absolute paths
		e, ok, err := f.entry(name, filepath.ToSlash(inside), d)
		if ok {
			in.entries, size = append(in.entries, e), size+e.Size
		}
		switch {
		case c != requested && (len(in.entries) > maxFoundEntries || size > maxFoundSize):
			return fmt.Errorf("the command names the folder %s, which has more than %d files or %d GiB; add --input %[1]s "+
				"to send it anyway, or --only-inputs to name all inputs yourself", name, maxFoundEntries, maxFoundSize>>30)
		case len(in.entries) > shelljob.MaxEntries:
			return fmt.Errorf("the folder %s has more than %d files; put them into an archive", name, shelljob.MaxEntries)
		}
		return err
	})
	f.inputs[key] = in
	return in, err
}

// entry describes something inside a folder. ok is false if it cannot go along.
func (f *finder) entry(folder, inside string, d fs.DirEntry) (e shelljob.Entry, ok bool, err error) {
	name := path.Join(folder, inside)
	info, err := d.Info()
	switch {
	case err != nil:
		return e, false, err
	case !info.Mode().IsRegular() && f.linkTarget(name) != "":
		target := f.linkTarget(name)
		if path.IsAbs(target) || !filepath.IsLocal(path.Join(path.Dir(inside), target)) {
			f.warn("the folder " + folder + " has links that lead out of it; their targets do not go along")
		}
		return shelljob.Entry{Path: shelljob.Text(name), Kind: shelljob.KindLink, Target: shelljob.Text(target)}, true, nil
	case !info.IsDir() && !isFile(info):
		f.warn("the folder " + folder + " has pipes, sockets or devices, which do not go along")
		return e, false, nil
	}
	return f.newEntry(name, info), true, f.checkReadable(name)
}

// maxLinks is how many symbolic links Linux follows in one path.
const maxLinks = 40

// addLinks lets the symbolic links in a relative path go along, and returns the path that they lead to. ok is false
// if there is nothing more to send. A link that would lead elsewhere on a node stays in the path, so that its target
// takes its place.
func (f *finder) addLinks(j *job, text string, c certainty) (resolved string, ok bool) {
	done, rest, isReplaced := "", text, false // done is empty or ends in a slash
	for links := 0; rest != ""; {
		part, after, hasSlash := strings.Cut(rest, "/")
		name, tail := done+part, rest[len(part):]
		switch target := f.linkTarget(name); {
		case target == "":
		case path.IsAbs(target) && slices.ContainsFunc(f.Shared, func(dir string) bool { return isInside(target, dir) }):
			f.addLink(j, name, target)
			return "", false
		case path.IsAbs(target), !filepath.IsLocal(path.Join(f.Dir[1:], done, target)),
			isReplaced && !filepath.IsLocal(target):
			if isReplaced = true; !hasSlash {
				f.warnReplaced(name, target, c)
			}
		default:
			f.addLink(j, name, target)
			if links++; links > maxLinks {
				return "", false
			}
			rest = target + tail
			continue
		}
		if done, rest = name, after; hasSlash {
			done += "/"
		}
	}
	return done, true
}

func (f *finder) addLink(j *job, text, target string) {
	f.addFolders(j, text)
	key := inputKey{path: f.clean(text), isLink: true}
	if f.inputs[key] == nil {
		link := shelljob.Entry{Path: shelljob.Text(key.path), Kind: shelljob.KindLink, Target: shelljob.Text(target)}
		f.inputs[key] = &input{entries: []shelljob.Entry{link}}
	}
	if !slices.Contains(j.inputs, f.inputs[key]) {
		j.add(f.inputs[key])
	}
}

// warnReplaced warns about the first link that is none on the node. A run may have thousands of them.
func (f *finder) warnReplaced(name, target string, c certainty) {
	if f.hasReplacedLink {
		return
	}
	if info, err := os.Stat(f.local(name)); c == partOfWord && (err != nil || !isFile(info)) {
		return // nothing goes along
	}
	f.hasReplacedLink = true
	f.warn(fmt.Sprintf("%s is a link to %s, which would be another place on a node, so commands get copies in place "+
		"of such links; to keep them, use relative links, or add --shared if the nodes have the targets, too",
		cmdline.Quote(name), cmdline.Quote(target)))
}

// isInside reports whether an absolute path is a folder, or something in it.
func isInside(name, dir string) bool {
	return strings.HasPrefix(path.Clean(name)+"/", strings.TrimSuffix(path.Clean(dir), "/")+"/")
}

const (
	// maxLoose is how many files a command may name before they travel in an archive. A task can refer to 1,000.
	maxLoose = 500
	// askFirst is the size in bytes from which it pays to ask whether the cluster has a file.
	askFirst = 256 << 10
	// transfers is how many files are sent at once, and how many outputs are fetched ahead.
	transfers = 16
)

// memo computes each value once. It is safe for concurrent use.
type memo[K comparable, V any] struct{ values sync.Map }

func (m *memo[K, V]) get(key K, compute func() (V, error)) (V, error) {
	once, _ := m.values.LoadOrStore(key, sync.OnceValues(compute))
	return once.(func() (V, error))()
}

// uploader sends each content once.
type uploader struct {
	api   *client.Client
	meter *runview.Meter
	dir   string // the working directory
	again bool   // send files even if the cluster seems to have them

	trees    memo[*input, shelljob.Tree]
	groups   memo[string, shelljob.Tree]  // by their paths
	contents memo[string, taskpacks.File] // by SHA-256
}

// tree uploads inputs, and returns how a task refers to them.
func (u *uploader) tree(ctx context.Context, inputs []*input) (all shelljob.Tree, err error) {
	var loose []shelljob.Entry
	var key strings.Builder
	for _, in := range inputs {
		if len(inputs) > maxLoose && !in.isTree {
			loose = append(loose, in.entries...)
			key.WriteString(string(in.entries[0].Path) + "\x00")
			continue
		}
		t, err := u.trees.get(in, func() (shelljob.Tree, error) { return u.send(ctx, in.entries) })
		if err != nil {
			return all, err
		}
		all.Entries, all.Archives = append(all.Entries, t.Entries...), append(all.Archives, t.Archives...)
	}
	t, err := u.groups.get(key.String(), func() (shelljob.Tree, error) { return u.send(ctx, loose) })
	return shelljob.Tree{Entries: append(all.Entries, t.Entries...), Archives: append(all.Archives, t.Archives...)}, err
}

func (u *uploader) send(ctx context.Context, entries []shelljob.Entry) (t shelljob.Tree, err error) {
	listed, archives := shelljob.Split(entries)
	t.Entries = slices.Clone(listed)
	for i, e := range listed {
		if e.Size == 0 {
			continue
		}
		file, err := u.file(ctx, localfile.Native(u.dir+"/"+string(e.Path)), string(e.Path))
		if err != nil {
			return t, err
		}
		t.Entries[i].Content = &file
	}
	open := func(e shelljob.Entry) (io.ReadCloser, error) {
		return os.Open(localfile.Native(u.dir + "/" + string(e.Path)))
	}
	for len(archives) > 0 {
		group := archives[0]
		archives = archives[1:]
		file, err := u.generated(ctx, "files.tar", func(w io.Writer) error { return shelljob.WriteArchive(w, group, open) })
		switch {
		case isTooLarge(err) && len(group) > 1: // for a proxy, or for --max-file
			archives = slices.Insert(archives, 0, group[:len(group)/2], group[len(group)/2:])
		case err != nil:
			return t, fmt.Errorf("%s: %w", group[0].Path, err)
		default:
			t.Archives = append(t.Archives, file)
		}
	}
	return t, nil
}

// generated uploads what write writes.
func (u *uploader) generated(ctx context.Context, name string, write func(io.Writer) error) (taskpacks.File, error) {
	temp, err := os.CreateTemp("", "pytasks-exec-")
	if err != nil {
		return taskpacks.File{}, err
	}
	defer os.Remove(temp.Name())
	if err := errors.Join(write(temp), temp.Close()); err != nil {
		return taskpacks.File{}, fmt.Errorf("read the input: %w", err)
	}
	return u.file(ctx, temp.Name(), name)
}

func (u *uploader) file(ctx context.Context, local, name string) (taskpacks.File, error) {
	digest, size, err := digestOf(os.Open(local))
	if err != nil {
		return taskpacks.File{}, err
	}
	file, err := u.contents.get(digest, func() (file taskpacks.File, err error) {
		err = patiently(ctx, func() error {
			if size >= askFirst && !u.again {
				if has, err := u.api.HasFile(ctx, digest); has || err != nil {
					file = taskpacks.File{Digest: digest, Size: size}
					return err
				}
			}
			return u.meter.Upload(ctx, size, func(ctx context.Context) error {
				answer, err := u.api.Upload(ctx, local)
				if err != nil {
					return err
				}
				return json.Unmarshal(answer, &file)
			})
		})
		return file, err
	})
	switch {
	case err != nil:
		return file, fmt.Errorf("send %s: %w", name, err)
	case file.Digest != digest:
		return file, fmt.Errorf("%s has changed while it was sent", name)
	}
	return taskpacks.File{Digest: digest, Size: size, Name: taskpacks.CleanFileName(name)}, nil
}

// digestOf reads and closes a file that was just opened, and returns its SHA-256.
func digestOf(file *os.File, err error) (digest string, size int64, _ error) {
	if err != nil {
		return "", 0, err
	}
	defer file.Close()
	sum := sha256.New()
	size, err = io.Copy(sum, file)
	return hex.EncodeToString(sum.Sum(nil)), size, err
}
