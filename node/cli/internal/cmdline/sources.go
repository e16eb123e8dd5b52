package cmdline

import (
	"bytes"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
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
	case isWorkbook(data):
		return fmt.Errorf("%s is a workbook or an archive, and not text; in Excel, save the sheet as %s", name, excelFormat)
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

// excelFormat is the format in Excel's "Save as" that keeps all characters.
const excelFormat = `"CSV UTF-8"`

// isWorkbook reports whether a file begins like an .xlsx or .ods, which are zip archives, or like an .xls.
func isWorkbook(data []byte) bool {
	return bytes.HasPrefix(data, []byte("PK\x03\x04")) || bytes.HasPrefix(data, []byte("\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1"))
}

// checkBytes gets a list that textfile.Decode has refused with cause. Nothing in a file says which code page it has, so a
// sheet is refused. Other lists keep their bytes, because the names of files need not be UTF-8.
func (r *Reader) checkBytes(data []byte, name string, cause error) error {
	line := 1
	if bad, ok := errors.AsType[*textfile.Error](cause); ok {
		line = bad.Line
	}
	isFromWindows := bytes.Contains(data, []byte("\r\n"))
	problem := fmt.Sprintf("line %d of %s is not UTF-8", line, name)
	switch t := r.Table; {
	case bytes.IndexByte(data, 0) >= 0:
		if hasMark(data) {
			return fmt.Errorf("%s: %w", name, cause)
		}
	case t != nil && (t.header || t.separator == nil || isFromWindows):
		return fmt.Errorf("%s, and a file does not say which code page it has; in Excel, save the sheet as %s, or "+
			"convert it, as with `iconv -f WINDOWS-1252 -t UTF-8`", problem, excelFormat)
	case t != nil || isFromWindows:
		r.Warn(problem + ", and the commands get its bytes unchanged; if it is text, save it as UTF-8")
	}
	return nil
}

// plainLines undoes what editors on Windows do to a list.
func (r *Reader) plainLines(data []byte, name string) ([]byte, error) {
	// Without a line break or a byte order mark, "a\x00b\x00" is the output of find -print0, and not UTF-16.
	if text, err := textfile.Decode(data); err != nil {
		if err := r.checkBytes(data, name, err); err != nil {
			return nil, err
		}
	} else if bytes.IndexByte(text, '\n') >= 0 || hasMark(data) {
		data = text
	}
	data = bytes.TrimPrefix(data, []byte(textfile.Mark))
	lines, windows := bytes.Count(data, []byte("\n")), bytes.Count(data, []byte("\r\n"))
	switch {
	case bytes.IndexByte(data, 0) >= 0:
		return nil, fmt.Errorf("%s contains the character NUL; if that separates the arguments, add -0; "+
			"if it is text, save it as UTF-8", name)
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

// IsPipeOrFile reports whether a reader is neither a terminal nor /dev/null.
func IsPipeOrFile(in io.Reader) bool {
	file, ok := in.(*os.File)
	if !ok {
		return in != nil
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&fs.ModeCharDevice == 0
}

// Stdin reads standard input, which may be a pipe that a script has inherited and nobody writes to.
type Stdin struct {
	io.Reader
	Done <-chan struct{} // ends a read
	Slow func()          // called if the first read takes long; then nil
}

func (r *Stdin) Read(p []byte) (int, error) {
	var n int
	buf, result := make([]byte, min(len(p), 64<<10)), make(chan error, 1)
	go func() { // a read cannot be interrupted; this one ends with the program at the latest
		var err error
		n, err = r.Reader.Read(buf)
		result <- err
	}()
	if r.Slow != nil {
		defer time.AfterFunc(5*time.Second, r.Slow).Stop()
		r.Slow = nil
	}
	select {
	case err := <-result:
		return copy(p, buf[:n]), err
	case <-r.Done:
		return 0, errors.New("stopped while reading standard input")
	}
}

// MaxColumns limits the columns of one line.
const MaxColumns = 10_000

// Table splits the values of sources into columns.
type Table struct {
	header    bool
	trims     bool
	isNamed   bool           // the user or the file has named the separator
	separator *regexp.Regexp // nil for CSV
	comma     rune
}

// NewTable returns the table for the flags --colsep, --csv and --header. separator may be "".
func NewTable(separator string, isCSV, header bool) (*Table, error) {
	t := &Table{header: header, trims: separator != "", isNamed: separator != "", comma: ','}
	switch chars := []rune(strings.Replace(separator, `\t`, "\t", 1)); {
	case isCSV && len(chars) > 1:
		return nil, errors.New("with --csv, --colsep is one character")
	case isCSV && len(chars) == 1:
		t.comma = chars[0]
	case !isCSV:
		var err error
		if t.separator, err = regexp.Compile(cmp.Or(separator, "\t")); err != nil || t.separator.MatchString("") ||
			t.separator.NumSubexp() > 0 {
			return nil, fmt.Errorf(`--colsep %s: use a regular expression without groups that matches at least one `+
				`character, such as , or '\t' or '\|' or ' +'`, Quote(separator))
		}
	}
	return t, nil
}

// separatorLine is a first line that tells Excel the separator of a CSV file.
var separatorLine = regexp.MustCompile(`^sep=([^"])$`)

// flagFor returns the value of --colsep for a character.
func (t *Table) flagFor(separator byte) string {
	text := strings.Replace(string(separator), "\t", `\t`, 1)
	if separator == '|' && t.separator != nil {
		return `\|`
	}
	return text
}

// split sets the columns of a source. It warns about the first line of each kind that is probably misread.
func (t *Table) split(s *Source, name string, skipBlank bool, warn func(string)) error {
	warned := map[string]bool{}
	start, blank := 0, 0 // blank is the line of the first blank row
	isSheet := s.File != "" && (t.separator == nil || t.header)
	if t.separator == nil && s.File != "" && len(s.Values) > 0 {
		if m := separatorLine.FindStringSubmatch(s.Values[0]); m != nil {
			own := *t // other sources have their own separators
			own.comma, own.isNamed = []rune(m[1])[0], true
			t, start = &own, 1
		}
	}
	for i := start; i < len(s.Values); i++ {
		first := i
		note := func(isSo bool, format string, args ...any) {
			if isSo && !warned[format] {
				warned[format] = true
				warn(fmt.Sprintf("line %d of %s ", first+1, name) + fmt.Sprintf(format, args...))
			}
		}
		for quotes := strings.Count(s.Values[i], `"`); t.separator == nil && quotes%2 == 1 && i+1 < len(s.Values); {
			i++
			quotes += strings.Count(s.Values[i], `"`)
		}
		line := strings.Join(s.Values[first:i+1], "\n")
		cells, err := t.cells(line)
		if err != nil {
			return fmt.Errorf("line %d of %s: %w", first+1, name, err)
		}
		switch isEmpty := isBlank(line) || isSheet && isBlank(strings.Join(cells, "")) && !strings.Contains(line, `"`); {
		case isEmpty && (skipBlank || t.header && s.Names == nil):
			continue
		case isEmpty && isSheet:
			blank = cmp.Or(blank, first+1)
			continue
		case blank > 0: // it may end the table, and leaving it out would shift {#} and linked sources
			return fmt.Errorf(`line %d of %s is blank, but more rows follow; add -r to leave blank rows out. To run `+
				`a command for it, use --csv and write "" in its first column`, blank, name)
		}
		if !isBlank(line) && s.Width == 0 {
			s.Width = len(cells)
			other := strings.IndexAny(line, ",;\t|")
			isUnsplit := s.Width == 1 && s.File != "" && other >= 0
			if isUnsplit && t.header && !t.isNamed && line[0] != '"' { // no {NAME} would be replaced
				return fmt.Errorf("line %d of %s is the header, but has only one column; if %q separates its columns, add "+
					"--colsep '%s'", first+1, name, line[other], t.flagFor(line[other]))
			}
			lacksSemicolon := func(line string) bool { return !isBlank(line) && !strings.Contains(line, ";") }
			if t.separator == nil && t.header && !t.isNamed && s.File != "" && !strings.Contains(line, `"`) &&
				!slices.ContainsFunc(s.Values[first:], lacksSemicolon) { // as Excel saves it where 1,5 is a number
				return fmt.Errorf("each line of %s has a semicolon; if that separates its columns, add --colsep ';', "+
					"and otherwise --colsep ','", name)
			}
			note(isUnsplit, "has only one column; name its separator with --colsep")
		}
		note(isBlank(line), "is blank, and gets a command, too; -r leaves such lines out")
		note(!isSheet && !isBlank(line) && isBlank(strings.Join(cells, "")), "has only empty columns, and gets a command, too")
		note(!isBlank(line) && len(cells) != s.Width, "has another number of columns than the first line: %d, not %d",
			len(cells), s.Width)
		note(t.separator != nil && slices.ContainsFunc(cells, func(c string) bool { return strings.HasPrefix(c, `"`) }),
			"has quotes, which are part of the arguments; to read them as in CSV, add --csv")
		note(slices.ContainsFunc(cells, func(c string) bool { return c != strings.TrimSpace(c) }),
			"has spaces around a column, which are part of the argument; --colsep trims them")
		if t.header && s.Names == nil {
			for _, name := range cells {
				s.Names = append(s.Names, strings.TrimSpace(name))
			}
			note(slices.Contains(cells[1:], ""), "is the header, but has a column without a name")
		} else {
			note(slices.Equal(cells, s.Names), "repeats the header, and gets a command, too")
			s.Rows = append(s.Rows, cells)
		}
	}
	if blank > 0 {
		warn(fmt.Sprintf("%s ends with blank rows, which get no commands", name))
	}
	return nil
}

func (t *Table) cells(line string) (cells []string, err error) {
	switch {
	case line == "":
		return []string{""}, nil
	case t.separator != nil:
		cells = t.separator.Split(line, MaxColumns+1)
	case strings.Count(line, string(t.comma)) < MaxColumns:
		r := csv.NewReader(strings.NewReader(line))
		r.Comma = t.comma
		if cells, err = r.Read(); err != nil {
			return nil, fmt.Errorf("it is not CSV with the separator %q: %w", t.comma, cmp.Or(errors.Unwrap(err), err))
		}
	}
	if cells == nil || len(cells) > MaxColumns {
		return nil, fmt.Errorf("it has more than the limit of %d columns", MaxColumns)
	}
	for i := 0; i < len(cells) && t.trims; i++ {
		cells[i] = strings.Trim(cells[i], " \t\r\n\f\v")
	}
	return cells, nil
}

func isBlank(line string) bool { return strings.TrimSpace(line) == "" }

var (
	// namedPlaceholder matches a text in braces that may be the name of a column, with a part such as /.
	namedPlaceholder = regexp.MustCompile(`\$?\{([^{}]+?)(/\.|//|/|\.|)\}`)
	columnName       = regexp.MustCompile(`^\pL[-\pL\w ]*$`)
	awkStatement     = regexp.MustCompile(`^ *(printf?|next|nextfile|exit|getline|break|continue|delete)\b`)
	plainSpelling    = strings.NewReplacer(" ", "", "_", "", "-", "")
)

// numberColumns replaces placeholders such as {sample/.} with those for the position of the column.
func (o Options) numberColumns(text string) string {
	return namedPlaceholder.ReplaceAllStringFunc(text, func(found string) string {
		m := namedPlaceholder.FindStringSubmatch(found)
		name, part := m[1], m[2]
		if slices.Contains(o.Names, name+part) {
			name, part = name+part, ""
		}
		i := slices.Index(o.Names, name)
		if found[0] == '$' || i < 0 {
			return found
		}
		if slices.Contains(o.Names[i+1:], name) {
			o.Warn("several columns have the name " + name + "; " + found + " is the first")
		}
		return fmt.Sprintf("{%d%s}", i+1, part)
	})
}

// checkNames looks at each {NAME} that numberColumns has left in a command. It refuses one that was meant as a column.
// It only warns about the others, because programs such as jq and xargs have their own uses for braces.
func (o Options) checkNames(command string) error {
	unused := slices.Clone(o.Names)
	for _, m := range placeholderText.FindAllStringSubmatch(command, -1) {
		if n, _ := strconv.Atoi(m[1]); n > 0 && n <= len(unused) {
			unused[n-1] = ""
		}
	}
	if slices.Equal(unused, o.Names) { // the real names may be below a title, or --header is missing
		unused = append(unused, o.FirstCells...)
	}
	script, err := parse(command)
	onlyText := err == nil && !mayRunText(script)
	bare, _, _ := strings.Cut(innerString.ReplaceAllString(command, ""), "<<") // not in quotes or a here-document
	for _, m := range namedPlaceholder.FindAllStringSubmatch(command, -1) {
		found, name := m[0], plainSpelling.Replace(m[1])
		if found[0] == '$' || HasPlaceholder(found) || name == "" || strings.Contains(command, "%"+found) || // of curl -w
			awkStatement.MatchString(m[1]) && strings.Contains(command, "awk") {
			continue
		}
		isSame := func(cell string) bool { return strings.EqualFold(plainSpelling.Replace(cell), name) }
		isName := o.Names != nil && columnName.MatchString(m[1])
		isBare := isName && !o.Quote && strings.Contains(bare, found)
		isTypo := len(name) > 2 && typo.Closest(name, unused[:len(o.Names)]) != ""
		header := fmt.Sprintf("%.200q", strings.Join(o.Names, ", "))
		if slices.ContainsFunc(unused, isSame) || isBare && (onlyText || isTypo || slices.ContainsFunc(o.Names, isSame)) {
			return fmt.Errorf(`%s is not a column of the header %s; write the name exactly as in the first line, and use `+
				`--header :. If it is text, write {''%s, or {""%[3]s in double quotes, without -q`, found, header, found[1:])
		} else if isName {
			o.Warn(found + " stays as it is, because the header has no such column: " + header)
		}
	}
	return nil
}
