package cmdline

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// MaxColumns limits the columns of one line.
const MaxColumns = 10_000

// Table splits the values of sources into columns.
type Table struct {
	header    bool
	trims     bool
	separator *regexp.Regexp // nil for CSV
	comma     rune
}

// NewTable returns the table for the flags --colsep, --csv and --header. separator may be "".
func NewTable(separator string, isCSV, header bool) (*Table, error) {
	t := &Table{header: header, trims: separator != "", comma: ','}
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

// split sets the columns of a source. It warns about the first line of each kind that is probably misread.
func (t *Table) split(s *Source, name string, skipBlank bool, warn func(string)) error {
	warned := map[string]bool{}
	for i := 0; i < len(s.Values); i++ {
		first := i
		note := func(isSo bool, format string, args ...any) {
			if isSo && !warned[format] {
				warned[format] = true
				warn(fmt.Sprintf("line %d of %s ", first+1, name) + fmt.Sprintf(format, args...))
			}
		}
		if isBlank(s.Values[i]) && (skipBlank || t.header && s.Names == nil) {
			continue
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
		if !isBlank(line) && s.Width == 0 {
			s.Width = len(cells)
			note(s.Width == 1 && s.File != "" && strings.ContainsAny(line, ",;\t|"),
				"has only one column; name its separator with --colsep")
		}
		note(isBlank(line), "is blank, and gets a command, too; -r leaves such lines out")
		note(!isBlank(line) && isBlank(strings.Join(cells, "")), "has only empty columns, and gets a command, too")
		note(!isBlank(line) && len(cells) != s.Width, "has %d columns, but the first line has %d", len(cells), s.Width)
		note(t.separator != nil && slices.ContainsFunc(cells, func(c string) bool { return strings.HasPrefix(c, `"`) }),
			"has quotes, which are part of the arguments; to read them as in CSV, add --csv")
		note(slices.ContainsFunc(cells, func(c string) bool { return c != strings.TrimSpace(c) }),
			"has spaces around a column, which are part of the argument")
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
)

// numberColumns replaces placeholders such as {sample/.} with those for the position of the column.
func (o Options) numberColumns(text string) string {
	return namedPlaceholder.ReplaceAllStringFunc(text, func(found string) string {
		m := namedPlaceholder.FindStringSubmatch(found)
		name, part := m[1], m[2]
		if slices.Contains(o.Names, name+part) {
			name, part = name+part, ""
		}
		switch i := slices.Index(o.Names, name); {
		case found[0] == '$' || o.Names == nil:
		case i >= 0:
			if slices.Contains(o.Names[i+1:], name) {
				o.Warn("several columns have the name " + name + "; " + found + " is the first")
			}
			return fmt.Sprintf("{%d%s}", i+1, part)
		case columnName.MatchString(name) && !strings.HasPrefix(name, "print"): // of awk
			o.Warn(fmt.Sprintf("%s stays as it is, because the header has no such column: %.200q", found,
				strings.Join(o.Names, ", ")))
		}
		return found
	})
}
