package execrun

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"

	"pytasks/node/client"
	"pytasks/taskpacks"
	"pytasks/taskpacks/command"
)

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
	dir   string // the working directory
	again bool   // send files even if the cluster seems to have them

	trees    memo[*input, command.Tree]
	groups   memo[string, command.Tree]   // by their paths
	contents memo[string, taskpacks.File] // by SHA-256
}

// tree uploads inputs, and returns how a task refers to them.
func (u *uploader) tree(ctx context.Context, inputs []*input) (all command.Tree, err error) {
	var loose []command.Entry
	var key strings.Builder
	for _, in := range inputs {
		if len(inputs) > maxLoose && !in.isTree {
			loose = append(loose, in.entries...)
			key.WriteString(string(in.entries[0].Path) + "\x00")
			continue
		}
		t, err := u.trees.get(in, func() (command.Tree, error) { return u.send(ctx, in.entries) })
		if err != nil {
			return all, err
		}
		all.Entries, all.Archives = append(all.Entries, t.Entries...), append(all.Archives, t.Archives...)
	}
	t, err := u.groups.get(key.String(), func() (command.Tree, error) { return u.send(ctx, loose) })
	return command.Tree{Entries: append(all.Entries, t.Entries...), Archives: append(all.Archives, t.Archives...)}, err
}

func (u *uploader) send(ctx context.Context, entries []command.Entry) (t command.Tree, err error) {
	listed, archives := command.Split(entries)
	t.Entries = slices.Clone(listed)
	for i, e := range listed {
		if e.Size == 0 {
			continue
		}
		file, err := u.file(ctx, u.dir+"/"+string(e.Path), string(e.Path))
		if err != nil {
			return t, err
		}
		t.Entries[i].Content = &file
	}
	open := func(e command.Entry) (io.ReadCloser, error) { return os.Open(u.dir + "/" + string(e.Path)) }
	for len(archives) > 0 {
		group := archives[0]
		archives = archives[1:]
		file, err := u.generated(ctx, "files.tar", func(w io.Writer) error { return command.WriteArchive(w, group, open) })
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
			answer, err := u.api.Upload(ctx, local)
			if err != nil {
				return err
			}
			return json.Unmarshal(answer, &file)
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
