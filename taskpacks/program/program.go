// Package program has what commands and WebAssembly modules share: how a manifest becomes tasks, and
// how to read a program's result or its error. docs/guide/commands.md explains the rules to pack authors.
package program

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

const (
	// MaxAttempts is how many attempts a task gets if its manifest does not say.
	MaxAttempts = 3

	// tryAgain is the exit status that asks for another attempt: EX_TEMPFAIL in sysexits.h.
	tryAgain = 75
	// maxLine limits how much of a program's output a message contains, in bytes.
	maxLine = 400
)

// Pack returns the pack that a manifest describes. open prepares one task, and gets its short name.
// The code that it returns gets only arguments that fit the spec, with the defaults added.
func Pack(m *taskpacks.Manifest, open func(task string, spec taskpacks.Spec) (taskpacks.Run, error)) (taskpacks.Pack, error) {
	specs, err := m.Specs()
	if err != nil {
		return taskpacks.Pack{}, err
	}
	pack := taskpacks.Pack{Name: m.Name, Version: m.Version}
	for _, spec := range specs {
		task := strings.TrimPrefix(spec.Name, m.Name+".main.")
		spec.MaxAttempts = cmp.Or(spec.MaxAttempts, MaxAttempts)
		run, err := open(task, spec)
		if err != nil {
			return taskpacks.Pack{}, fmt.Errorf("pack %s: task %s: %w", m.Name, task, err)
		}
		checked := func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
			full, err := spec.WithDefaults(args)
			if err := cmp.Or(spec.Check(args), err); err != nil {
				return nil, taskpacks.Permanent(err)
			}
			return run(ctx, full)
		}
		pack.Funcs = append(pack.Funcs, taskpacks.NewFunc(spec, checked))
	}
	return pack, nil
}

// Result converts the output of a successful program to the result of its task: one JSON value or,
// if isText, a string. task is the short name of the task, and where says where the program wrote
// the output, such as "standard output". Both are for the error, which is a permanent
// *taskpacks.Error with the traceback stderr.
func Result(task, where string, output []byte, isText bool, stderr string) (json.RawMessage, error) {
	text := bytes.TrimSpace(output)
	var problem string
	switch {
	case !utf8.Valid(output):
		problem = fmt.Sprintf("wrote bytes to %s that are not UTF-8: encode them as text, for example in base64", where)
	case isText:
		return rawjson.Quote(string(output)), nil
	case len(text) == 0:
		problem = fmt.Sprintf("wrote nothing to %s: write the result there as JSON, or null if there is none", where)
	case !json.Valid(text):
		problem = fmt.Sprintf("did not write a single JSON value to %s: "+
			"if the result is text, set \"output\": \"text\" in %s. It wrote %q", where, taskpacks.ManifestFile, text[:min(len(text), maxLine/4)])
	default:
		return text, nil
	}
	return nil, taskpacks.Permanent(&taskpacks.Error{
		Reason: taskpacks.ReasonError, Type: "ResultError", Message: task + " " + problem, Traceback: stderr,
	})
}

// ExitError returns the error of a program that exited with a status other than 0. The last line of
// stderr is the message. The error is permanent unless the status is 75.
func ExitError(task string, status int, stderr string) error {
	message := fmt.Sprintf("%s exited with status %d", task, status)
	if line := lastLine(stderr); line != "" {
		message += ": " + line
	}
	err := &taskpacks.Error{Reason: taskpacks.ReasonError, Type: "ExitStatus", Message: message, Traceback: stderr}
	if status == tryAgain {
		return err
	}
	return taskpacks.Permanent(err)
}

// lastLine returns the start of the last line that is not blank.
func lastLine(text string) string {
	text = strings.TrimSpace(text)
	text = strings.TrimSpace(text[strings.LastIndexByte(text, '\n')+1:])
	return strings.ToValidUTF8(text[:min(len(text), maxLine)], "")
}

// AppendTail appends p to kept, and returns at most the last limit bytes.
func AppendTail(kept, p []byte, limit int) []byte {
	p = p[max(0, len(p)-limit):]
	return append(slices.Delete(kept, 0, max(0, len(kept)+len(p)-limit)), p...)
}
