package execrun

import (
	"os"
	"path"
	"slices"
	"strings"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/taskpacks/command"
)

// This file finds the signs that a command has missed a file that did not go along.

// sent has the paths of a job's inputs. The value says whether the paths below one went along, too.
type sent map[string]bool

func (j *job) sent() sent {
	s := sent{}
	for _, in := range j.inputs {
		e := in.entries[0]
		s[string(e.Path)] = s[string(e.Path)] || in.isTree || e.Kind == command.KindLink
	}
	return s
}

// path reports whether a clean, relative path is on the node.
func (s sent) path(name string) bool {
	_, ok := s[name]
	for !ok && name != "." && name != "/" {
		name = path.Dir(name)
		ok = s[name]
	}
	return ok
}

// appendsBlindly returns a function that reports whether a job may have appended to a file that it did not get.
func (j *job) appendsBlindly() func(name string) bool {
	if len(j.appenders) == 0 {
		return nil
	}
	has := j.sent()
	return func(name string) bool {
		isWritten := func(all []cmdline.Mention) bool { return mentions(all, cmdline.Writes, name) }
		return !has.path(name) && !slices.ContainsFunc(j.appenders, isWritten) &&
			slices.ContainsFunc(slices.Concat(j.appenders...), func(m cmdline.Mention) bool {
				return m.Use == cmdline.Appends && m.Matches(name)
			})
	}
}

// excerpt keeps the start and the end of what is written to it.
type excerpt struct{ start, end []byte }

func (e *excerpt) Write(p []byte) (int, error) {
	const size = 16 << 10
	n := min(len(p), size-len(e.start))
	e.start, e.end = append(e.start, p[:n]...), append(e.end, p[n:]...)
	e.end = e.end[max(0, len(e.end)-size):]
	return len(p), nil
}

func (e *excerpt) String() string { return string(e.start) + string(e.end) }

// missedFile returns a file that is here, and that the error output of a job reports as missing; or "".
func missedFile(dir string, j *job, stderr string) string {
	endsName := func(r rune) bool { return strings.ContainsRune(":'\"`‘’()\n", r) }
	var has sent
	for line := range strings.Lines(stderr) {
		before, after, ok := strings.Cut(line, "No such file")
		if !ok {
			continue
		}
		if has == nil {
			has = j.sent()
		}
		if _, rest, _ := strings.Cut(before, ": "); strings.Contains(rest, ":") {
			before = rest // without the name of the program
		}
		for text := range strings.FieldsFuncSeq(before+":"+after, endsName) {
			text = strings.TrimSpace(text)
			for _, name := range []string{text, text[strings.LastIndexByte(text, ' ')+1:]} {
				name = path.Clean(name)
				_, err := os.Stat(dir + "/" + name)
				if err == nil && !path.IsAbs(name) && !isAncestor(name) && !has.path(name) {
					return name
				}
			}
		}
	}
	return ""
}
