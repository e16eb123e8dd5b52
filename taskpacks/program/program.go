// Package program reads what a program returned: its result, or its error. Commands and WebAssembly
// modules follow the same rules, which docs/guide/commands.md explains to pack authors.
package program

import (
	"bytes"
	"encoding/json"
	"fmt"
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
