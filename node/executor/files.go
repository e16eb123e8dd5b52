package executor

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// Files stores the files that tasks take and return.
type Files interface {
	// Fetch makes sure that this node has a file.
	Fetch(ctx context.Context, b *fsm.Blob) error
	// OpenFile opens a file.
	OpenFile(ctx context.Context, b *fsm.Blob) (io.ReadSeekCloser, error)
	// Save stores a file on this node's disk.
	Save(r io.Reader) (*fsm.Blob, error)
	// Keep keeps a file on this node's disk until release is called.
	Keep(b *fsm.Blob) (release func())
	// FindFile returns the size of a file that a user may refer to, or fsm.ErrNotFound.
	FindFile(ctx context.Context, digest [32]byte, user string, mayUse func(owner string) bool) (int64, error)
}

// attemptFiles implements taskpacks.Files for one attempt.
type attemptFiles struct {
	ctx   context.Context // of the call, because the methods of taskpacks.Files take none
	files Files
	args  []*fsm.File // that the arguments refer to
	owner string      // of the task

	values Values
	held   *inputs // says which files in args are among the values
	holds  bool    // new files go to the values

	stopping       <-chan struct{} // closed when this node is going to stop
	hasEphemeral   bool            // taskpacks.EphemeralType is in effect
	isIntermediate bool            // the task has readers, or makes the value of such a task again
	valueKey       fsm.Key         // the same for a task and for those that make its value again

	mu   sync.Mutex
	kept []keptFile // one for each call of keep; guarded by mu
}

// keptFile is a file that stays on this node's disk, because the code may refer to it.
type keptFile struct {
	blob    *fsm.Blob
	use     fileUse
	release func()
	isHeld  bool // it is among the values
}

func (k *keptFile) is(file *fsm.File) bool { return bytes.Equal(k.blob.Digest, file.Blob.Digest) }

// fileUse says why a file is kept.
type fileUse int

const (
	forResult     fileUse = iota // until the attempt ends, unless a checkpoint takes it over
	forCheckpoint                // until the next checkpoint
	forReading                   // it is in the checkpoint from which the attempt started
)

// release undoes all calls of keep. If the result refers to the files, storage.Queue.Finish protects them
// from then on.
func (f *attemptFiles) release() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, k := range f.kept {
		k.release()
	}
	f.kept = nil
}

// inherit lets the code read the files of an earlier attempt's checkpoint, even after it has saved a new one.
func (f *attemptFiles) inherit(files []*fsm.File) {
	for _, file := range files {
		f.keep(file.Blob, forReading)
	}
}

// replaceCheckpoint releases the files that only the previous checkpoint needed. A file that the code has
// saved twice, for a checkpoint and for an item, stays for the item.
func (f *attemptFiles) replaceCheckpoint(files []*fsm.File) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var next []keptFile
	for _, file := range files {
		// The checkpoint has a durable copy of a file that was saved among the values.
		if i := slices.IndexFunc(f.kept, func(k keptFile) bool { return k.isHeld && k.is(file) }); i >= 0 {
			f.kept[i].release()
			f.kept = slices.Delete(f.kept, i, i+1)
		}
		for _, use := range []fileUse{forResult, forCheckpoint} {
			i := slices.IndexFunc(f.kept, func(k keptFile) bool { return k.use == use && !k.isHeld && k.is(file) })
			if i >= 0 {
				next = append(next, keptFile{blob: file.Blob, use: forCheckpoint, release: f.kept[i].release})
				f.kept = slices.Delete(f.kept, i, i+1)
				break
			}
		}
	}
	for _, k := range f.kept {
		if k.use == forCheckpoint {
			k.release()
		} else {
			next = append(next, k)
		}
	}
	f.kept = next
}

// known returns the files in the arguments, and those that are kept.
func (f *attemptFiles) known() []*fsm.File {
	f.mu.Lock()
	defer f.mu.Unlock()
	files := slices.Clone(f.args)
	for _, k := range f.kept {
		files = append(files, &fsm.File{Blob: k.blob})
	}
	return files
}

// Open opens a file in the arguments or the checkpoint, or one that the code has saved, and no other.
func (f *attemptFiles) Open(ref taskpacks.File) (io.ReadCloser, error) {
	file := findFile(f.known(), ref)
	if file == nil {
		return nil, fmt.Errorf("the file %.80q is not in the arguments of this task", ref.Digest)
	}
	return f.open(file.Blob)
}

func findFile(files []*fsm.File, ref taskpacks.File) *fsm.File {
	digest, ok := ref.SHA256()
	i := slices.IndexFunc(files, func(f *fsm.File) bool { return string(f.Blob.Digest) == string(digest[:]) })
	if !ok || i < 0 {
		return nil
	}
	return files[i]
}

// Save stores a file for the result or a checkpoint.
func (f *attemptFiles) Save(content io.Reader, name, typ string) (taskpacks.File, error) {
	var b *fsm.Blob
	var err error
	if typ == taskpacks.EphemeralType {
		typ = taskpacks.ValueType
		b, err = f.saveEphemeral(content)
	} else {
		b, err = f.save(content, f.holds && typ != taskpacks.ChangesType)
	}
	if err != nil {
		var coded interface{ Code() string }
		if errors.As(err, &coded) && coded.Code() == "too_large" {
			err = taskpacks.Permanent(err)
		}
		return taskpacks.File{}, err
	}
	file := newFile(b, name, typ)
	return taskpacks.File{Digest: hex.EncodeToString(b.Digest), Name: file.Name, Size: b.Size, Type: file.Type}, nil
}

func newFile(b *fsm.Blob, name, typ string) *fsm.File {
	name = taskpacks.CleanFileName(name)
	return &fsm.File{Blob: b, Name: name, Type: taskpacks.CleanMediaType(typ, name)}
}

// referredBy returns the files that a value refers to, each once, so that a majority can copy them. what names the
// value in errors.
func (f *attemptFiles) referredBy(what string, value json.RawMessage) ([]*fsm.File, error) {
	files, err := f.find(what, value)
	if err == nil {
		err = f.makeDurable(files)
	}
	if err != nil {
		return nil, err
	}
	return files, nil
}

// find is referredBy, but the files may be among the values.
func (f *attemptFiles) find(what string, value json.RawMessage) (files []*fsm.File, err error) {
	if !taskpacks.HasFiles(value) {
		return nil, nil
	}
	known := f.known()
	_, err = taskpacks.ReplaceFiles(value, func(ref taskpacks.File) (json.RawMessage, error) {
		digest, ok := ref.SHA256()
		if !ok {
			return nil, nil // other data
		}
		b := findFile(known, ref).GetBlob()
		if b == nil {
			var err error
			if b, err = f.findOwned(what, digest); err != nil {
				return nil, err
			}
			known = append(known, &fsm.File{Blob: b})
		}
		file := newFile(b, ref.Name, ref.Type)
		same := func(other *fsm.File) bool {
			return other.Name == file.Name && string(other.Blob.Digest) == string(b.Digest)
		}
		if slices.ContainsFunc(files, same) {
			return nil, nil
		}
		if files = append(files, file); len(files) > fsm.MaxFiles {
			return nil, taskpacks.Permanent(
				fmt.Errorf("the %s has more than %d files: put them into an archive", what, fsm.MaxFiles))
		}
		return nil, nil
	})
	return files, err
}

// findOwned finds a file that comes from elsewhere, such as the result of another task. The code may return
// any digest, so the file must belong to the owner of this task. This node fetches the file, because it
// copies all files of a result to a majority: the file must remain when the other task is purged.
func (f *attemptFiles) findOwned(what string, digest [32]byte) (*fsm.Blob, error) {
	size, err := f.files.FindFile(f.ctx, digest, f.owner, func(of string) bool { return of == f.owner })
	if errors.Is(err, fsm.ErrNotFound) {
		return nil, taskpacks.Permanent(fmt.Errorf("the %s refers to the file %x, which its task may not use", what, digest))
	}
	if err != nil {
		return nil, err
	}
	b := &fsm.Blob{Digest: digest[:], Size: size}
	defer f.files.Keep(b)()
	if err := f.files.Fetch(f.ctx, b); err != nil {
		return nil, err
	}
	f.keep(b, forResult)
	return b, nil
}

// keep keeps a file on this node until release is called. The code may run for hours after it has yielded
// the file.
func (f *attemptFiles) keep(b *fsm.Blob, use fileUse) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.kept = append(f.kept, keptFile{blob: b, use: use, release: f.files.Keep(b)})
}
