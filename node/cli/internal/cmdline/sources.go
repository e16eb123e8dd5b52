package cmdline

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"pytasks/taskpacks/textfile"
)

// MaxCommands limits the commands of one run.
const MaxCommands = 1_000_000

var errTooMany = fmt.Errorf("that is more than the limit of %d commands; split the input", MaxCommands)

// Source is a list of arguments.
type Source struct {
	Values []string
	File   string // Reader.Read takes the values from this file; "-" is standard input
	Linked bool   // each value goes with the one at the same position in the previous source

	// With a Table, Reader.Read sets these.
	Rows  [][]string // the columns of each value
	Names []string   // those of the header
	Width int        // how many the first line has
}

func (s *Source) len() int {
	if s.Width > 0 {
		return len(s.Rows)
	}
	return len(s.Values)
}

func (s *Source) at(i int) []string {
	switch {
	case s.len() == 0:
		return make([]string, max(1, s.Width))
	case s.Width > 0:
		return s.Rows[i%len(s.Rows)]
	}
	return []string{s.Values[i%len(s.Values)]}
}

// Split returns the words of the command, and the sources that follow it after :::, ::::, :::+ and ::::+.
func Split(words []string) (command []string, sources []Source, err error) {
	isSeparator := func(w string) bool { return slices.Contains([]string{":::", "::::", ":::+", "::::+"}, w) }
	until := func(words []string) (before, rest []string) {
		if i := slices.IndexFunc(words, isSeparator); i >= 0 {
			return words[:i], words[i:]
		}
		return words, nil
	}
	command, rest := until(words)
	for len(rest) > 0 {
		separator, linked := strings.CutSuffix(rest[0], "+")
		var values []string
		values, rest = until(rest[1:])
		if separator == ":::" {
			sources = append(sources, Source{Values: values, Linked: linked})
			continue
		}
		if len(values) == 0 || slices.Contains(values, "") {
			return nil, nil, errors.New(":::: needs the name of a file, or - for standard input")
		}
		for _, file := range values {
			sources = append(sources, Source{File: file, Linked: linked})
		}
	}
	return command, sources, nil
}

var arrayRange = regexp.MustCompile(`^(\d{1,18})(?:-(\d{1,18})(?::(\d{1,18}))?)?$`)

// Array returns the numbers of a text such as 1-100, 0-20:5 or 1,4,7-9. With 01-10, all have two digits.
func Array(text string) (values []string, err error) {
	for part := range strings.SplitSeq(text, ",") {
		match := arrayRange.FindStringSubmatch(strings.TrimSpace(part))
		if match == nil {
			return nil, fmt.Errorf("%q is not a range; write 1-100, 0-20:5 for every fifth number, or 1,4,7-9", part)
		}
		number := func(text string, without int64) int64 {
			if n, err := strconv.ParseInt(text, 10, 64); err == nil {
				return n
			}
			return without
		}
		first := number(match[1], 0)
		last, step, width := number(match[2], first), number(match[3], 1), 0
		switch {
		case last < first || step == 0:
			return nil, fmt.Errorf("%q does not count upwards; write the smaller number first, and a step of 1 or more", part)
		case (last-first)/step >= int64(MaxCommands-len(values)):
			return nil, errTooMany
		case match[1][0] == '0':
			width = len(match[1])
		}
		for n := first; n <= last; n += step {
			values = append(values, fmt.Sprintf("%0*d", width, n))
		}
	}
	return values, nil
}

// Reader reads lists of arguments.
type Reader struct {
	Stdin      io.Reader
	Null       bool   // NUL separates the values, instead of a line break
	SkipsBlank bool   // leave out blank values
	Table      *Table // nil if values have no columns
	Warn       func(string)

	usedStdin bool
}

// Read sets the values of a source that has a File, and the columns of any source.
func (r *Reader) Read(s *Source) error {
	name := cmp.Or(map[string]string{"": "the arguments", "-": "standard input"}[s.File], s.File)
	err := r.readFile(s, name)
	if err == nil && r.Table != nil {
		err = r.Table.split(s, name, r.SkipsBlank, r.Warn)
	}
	if r.SkipsBlank {
		s.Values = slices.DeleteFunc(slices.Clone(s.Values), isBlank)
	}
	return err
}

func (r *Reader) readFile(s *Source, name string) error {
	in := r.Stdin
	switch {
	case s.File == "":
		return nil
	case s.File != "-":
		file, err := os.Open(s.File)
		if err != nil {
			return err
		}
		defer file.Close()
		in = file
	case r.usedStdin:
		return errors.New("standard input can be only one of the sources")
	default:
		r.usedStdin = true
	}
	data, err := io.ReadAll(io.LimitReader(in, textfile.MaxSize+1))
	switch {
	case err != nil:
		return err
	case len(data) > textfile.MaxSize:
		return fmt.Errorf("%s is larger than the limit of %d MiB", name, textfile.MaxSize>>20)
	}
	separator := "\x00"
	if !r.Null {
		separator = "\n"
		if data, err = r.plainLines(data, name); err != nil {
			return err
		}
	}
	if bytes.Count(data, []byte(separator)) > MaxCommands {
		return fmt.Errorf("%s: %w", name, errTooMany)
	}
	if len(data) > 0 {
		s.Values = strings.Split(strings.TrimSuffix(string(data), separator), separator)
	}
	if !r.Null && r.Table == nil {
		r.checkSpaces(s.Values, name)
	}
	return nil
}

// checkSpaces points out lines that are arguments as in GNU parallel, but are often mistakes.
func (r *Reader) checkSpaces(lines []string, name string) {
	if i := slices.IndexFunc(lines, isBlank); i >= 0 && !r.SkipsBlank {
		r.Warn(fmt.Sprintf("line %d of %s is blank, and gets a command, too; -r leaves such lines out", i+1, name))
	}
	endsInSpace := func(line string) bool { return !isBlank(line) && strings.TrimRight(line, " \t") != line }
	if i := slices.IndexFunc(lines, endsInSpace); i >= 0 {
		r.Warn(fmt.Sprintf("line %d of %s ends with a space, which is part of the argument", i+1, name))
	}
}

// plainLines undoes what editors on Windows do to a list. Other bytes stay, because names need not be UTF-8.
func (r *Reader) plainLines(data []byte, name string) ([]byte, error) {
	// Without a line break or a byte order mark, "a\x00b\x00" is the output of find -print0, and not UTF-16.
	if text, err := textfile.Decode(data); err == nil && (bytes.IndexByte(text, '\n') >= 0 || hasMark(data)) {
		data = text
	}
	data = bytes.TrimPrefix(data, []byte(textfile.Mark))
	lines, windows := bytes.Count(data, []byte("\n")), bytes.Count(data, []byte("\r\n"))
	switch {
	case bytes.IndexByte(data, 0) >= 0:
		return nil, fmt.Errorf("%s contains the character NUL; if that separates the arguments, add -0", name)
	case windows > 0:
		if r.Table == nil { // CSV has them, and GNU parallel trims columns, too
			r.Warn(name + " has Windows line ends; the carriage returns are not part of the arguments")
		}
		return bytes.ReplaceAll(data, []byte("\r\n"), []byte("\n")), nil
	case lines == 0 && bytes.IndexByte(data, '\r') >= 0:
		return nil, fmt.Errorf("%s has only carriage returns as line ends; save it with line feeds", name)
	}
	return data, nil
}

// hasMark reports whether a text starts with the byte order mark of UTF-16 or UTF-32.
func hasMark(data []byte) bool {
	return slices.ContainsFunc([]string{"\xff\xfe", "\xfe\xff", "\x00\x00\xfe\xff"}, func(mark string) bool {
		return bytes.HasPrefix(data, []byte(mark))
	})
}

// Rows are all combinations of the values of some sources. The last source changes fastest.
type Rows struct {
	groups []linkedSources
	count  int
}

type linkedSources struct {
	sources []Source
	count   int
}

// Combine returns the rows of sources. Linked sources end with the shortest one. With linkAll, all are linked,
// and the shorter ones start over. No sources give one row without values. As in GNU parallel, an empty source
// counts as one empty value, unless all are empty.
func Combine(sources []Source, linkAll bool, warn func(string)) (*Rows, error) {
	r := &Rows{count: 1}
	hasValues := slices.ContainsFunc(sources, func(s Source) bool { return s.len() > 0 })
	for i, s := range sources {
		count := s.len()
		if count == 0 && hasValues && !linkAll {
			count = 1
			warn(fmt.Sprintf("input source %d is empty, so it counts as one empty argument", i+1))
		}
		if i == 0 || !s.Linked && !linkAll {
			r.groups = append(r.groups, linkedSources{count: count})
		}
		g := &r.groups[len(r.groups)-1]
		g.sources = append(g.sources, s)
		if linkAll && g.count > 0 && count > 0 {
			g.count = max(g.count, count)
		} else {
			g.count = min(g.count, count)
		}
	}
	for _, g := range r.groups {
		if int64(r.count)*int64(g.count) > MaxCommands {
			return nil, errTooMany
		}
		r.count *= g.count
	}
	return r, nil
}

// Len returns the number of rows.
func (r *Rows) Len() int { return r.count }

// At returns one value of each source, or its columns. The first row is 0.
func (r *Rows) At(row int) (values []string) {
	step := r.count
	for _, g := range r.groups {
		step /= g.count
		for _, s := range g.sources {
			values = append(values, s.at(row/step%g.count)...)
		}
	}
	return values
}
