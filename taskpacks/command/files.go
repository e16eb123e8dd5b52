package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"unicode/utf8"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/rawjson"
)

// This file runs the tasks of a manifest that take or return files.

// maxResultFiles is how many files the result of a task can refer to.
const maxResultFiles = 1000

// returnsOf returns the type of the result for an output that consists of files, and otherwise nil.
func returnsOf(output string) *taskpacks.Type {
	file := &taskpacks.Type{Kind: taskpacks.KindFile}
	switch output {
	case viaFile:
		return file
	case viaFiles:
		return &taskpacks.Type{Kind: taskpacks.KindDict, Of: file}
	}
	return nil
}

// hasFiles reports whether a type mentions File.
func hasFiles(t *taskpacks.Type) bool {
	return t != nil && (t.Kind == taskpacks.KindFile || hasFiles(t.Of) ||
		slices.ContainsFunc(t.AnyOf, func(member taskpacks.Type) bool { return hasFiles(&member) }))
}

func (c *command) usesFiles() bool {
	return returnsOf(c.output) != nil ||
		slices.ContainsFunc(c.params, func(p taskpacks.Param) bool { return hasFiles(&p.Type) })
}

func (c *command) runWithFiles(ctx context.Context, p process.Program, args json.RawMessage) (json.RawMessage, error) {
	args, inputs, err := c.replaceFiles(args)
	if err != nil {
		return nil, taskpacks.Permanent(err)
	}
	w, err := newWorkdir(ctx, c.host, ".")
	if err != nil {
		return nil, err
	}
	defer w.Remove()
	if err := w.fill(ctx, inputs); err != nil {
		return nil, err
	}
	r := &resumable{host: c.host, work: w, returnsFiles: c.output == viaFiles}
	output := &spool{store: w.store, name: c.name + ".out"}
	defer output.discard()
	if c.output == viaFile {
		r.stdout = output
	}
	out, err := c.start(ctx, p, args, r)
	var result any
	switch {
	case err != nil:
		return nil, err
	case c.output == viaFile:
		result, err = output.file()
	case c.output == viaFiles:
		result, err = newFiles(w)
	default:
		return c.result(out)
	}
	if err != nil {
		return nil, fileError(err)
	}
	return json.Marshal(result)
}

// replaceFiles returns args with a path in place of each file in a param of the type File, and the files to create.
// A file has its own name. If that is taken, it is in a numbered folder.
func (c *command) replaceFiles(args json.RawMessage) (json.RawMessage, *Tree, error) {
	var values map[string]json.RawMessage
	if err := json.Unmarshal(args, &values); err != nil {
		return nil, nil, fmt.Errorf("read the arguments: %w", err)
	}
	inputs, taken := &Tree{}, map[string]bool{}
	place := func(f taskpacks.File) (json.RawMessage, error) {
		name := taskpacks.CleanFileName(f.Name)
		first, path := name, name
		for n := 2; taken[first]; n++ {
			first = strconv.Itoa(n)
			path = first + "/" + name
		}
		taken[first] = true
		inputs.Entries = append(inputs.Entries, Entry{Path: Text(path), Mode: 0o644, Content: &f})
		return rawjson.Quote("./" + path), nil // programs take a name that starts with a dash for an option
	}
	for _, p := range c.params {
		if value := values[p.Name]; value != nil && hasFiles(&p.Type) {
			values[p.Name], _ = taskpacks.ReplaceFiles(value, place) // place does not fail
		}
	}
	args, err := json.Marshal(values)
	return args, inputs, err
}

// newFiles stores the files that a program has created or changed, and returns them by their paths.
func newFiles(w *workdir) (map[string]taskpacks.File, error) {
	entries, _, err := w.changes()
	if err != nil {
		return nil, err
	}
	files := map[string]taskpacks.File{}
	for _, e := range entries {
		switch {
		case e.Kind == KindFolder || e.Kind == KindDeleted:
			continue
		case len(files) == maxResultFiles:
			err = fmt.Errorf("there are more than %d files; put them into an archive", maxResultFiles)
		case !utf8.ValidString(string(e.Path)):
			err = errors.New("its name is not UTF-8")
		case e.Path == "$file" || e.Path == "$pytasks":
			err = errors.New("this name has a meaning in results; use another one")
		default:
			files[string(e.Path)], err = w.save(e) // for a link, that is the content of its target
		}
		if err != nil {
			return nil, fmt.Errorf("%q: %w", e.Path, err)
		}
	}
	return files, nil
}
