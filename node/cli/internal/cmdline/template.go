package cmdline

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// Options say how to read a command.
type Options struct {
	Sources int      // how many arguments a command gets at most; with 0, nothing is a placeholder
	Quote   bool     // the words are those of one program, and not shell code
	Replace string   // stands for the argument, instead of {}
	Names   []string // of the columns, for placeholders such as {sample}
	Warn    func(string)

	FirstCells []string // of the first rows, where the names are if a title was taken for the header
}

// Template is a command with placeholders.
type Template struct {
	texts        []string // one more than placeholders: the text before each, and the rest
	placeholders []placeholder
	isCode       bool // the arguments are the command
}

type placeholder struct {
	text   string // as the user wrote it
	source int    // from 1, or from -1 for the last; 0 means all
	part   string // ".", "/", "//", "/.", "#" for the number of the command, or ""
	place
	suspect *regexp.Regexp // the values that a program may run
}

var (
	placeholderText = regexp.MustCompile(`\{(-?\d+)?\s*(|\.|/|//|/\.|#)\}`)
	// unsupported matches the other placeholders of GNU parallel, and those of its option --plus without a pattern.
	unsupported = regexp.MustCompile(`(?s)(?:^|[^$])(\{(?:-?\d+)?(?:%|\+/|\+\.{1,3}|/?\.{2,3}|##|0[#%]|` +
		`choose_k|uniq|slot|host|sshlogin|hgrp|agrp)\}|\{=.*?=\})|(\$\{?PARALLEL_(?:JOBSLOT|PID|TMP|SSH[A-Z]+))`)
	// plusPattern matches those with a pattern. They may also be code of awk or Python.
	plusPattern = regexp.MustCompile(`(?:^|[^$])(\{(?::-[^}]+|:\d+(?::\d+)?|[#%^,][^}\s]+|/[^}\s]+/[^}\s]*)\})`)
)

// HasPlaceholder reports whether a text has one of the usual placeholders.
func HasPlaceholder(text string) bool { return len(findPlaceholders(text, "")) > 0 }

// findPlaceholders returns the submatches of placeholderText, or the ends of replace.
func findPlaceholders(text, replace string) (matches [][]int) {
	pattern := placeholderText
	if replace != "" {
		pattern = regexp.MustCompile(regexp.QuoteMeta(replace) + "|" + placeholderText.String())
	}
	for _, m := range pattern.FindAllStringSubmatchIndex(text, -1) {
		found, hasPosition := text[m[0]:m[1]], m[2] >= 0
		switch {
		case found == replace:
			matches = append(matches, m[:2])
		case !hasPosition && strings.ContainsAny(found, " \t\r\n\f"):
		case replace != "" && m[4] == m[5]: // as in GNU parallel, {} and {1} are then text
		default:
			matches = append(matches, m)
		}
	}
	return matches
}

// Parse reads the words of a command. If they have no placeholder, it appends one.
func Parse(words []string, o Options) (*Template, error) {
	words = slices.Clone(words)
	for i := range words {
		words[i] = o.numberColumns(words[i])
	}
	if err := o.checkNames(strings.Join(words, " ")); err != nil {
		return nil, err
	}
	o.Names = nil
	if o.Quote {
		for i, w := range words {
			if isSyntax := i == 0 && (syntax.IsKeyword(w) || strings.Contains(w, "=")); o.Sources == 0 && !isSyntax {
				words[i] = Quote(w) // `pytasks runs` shows the command
			} else if m := findPlaceholders(w, o.Replace); o.Sources == 0 || len(m) != 1 || m[0][1]-m[0][0] != len(w) {
				words[i] = quoteAlways(w)
			}
		}
	}
	text := strings.Join(words, " ")
	if o.Sources == 0 {
		return &Template{texts: []string{text}}, nil
	}
	if len(words) > 0 && strings.TrimSpace(text) == "" {
		return nil, errors.New("the command is empty; to run the arguments as commands, leave it out")
	}
	if len(words) == 0 || !o.Quote && (text == o.Replace || text == "{}" && o.Replace == "") {
		return &Template{isCode: true}, nil
	}
	t, err := ParsePath(text, o)
	if err != nil {
		return nil, err
	}
	if m := plusPattern.FindStringSubmatch(text); m != nil {
		o.Warn(m[1] + " stays as it is: the placeholders of GNU parallel's --plus are not supported")
	}
	if len(t.placeholders) == 0 {
		t.texts, t.placeholders = []string{text + " ", ""}, []placeholder{{text: "the argument"}}
	}
	return t, t.findPlaces()
}

// ParsePath reads a text with placeholders that is not shell code. Use Path to fill them in.
func ParsePath(text string, o Options) (*Template, error) {
	if o.Sources == 0 {
		return &Template{texts: []string{text}}, nil
	}
	if m := unsupported.FindStringSubmatch(text); m != nil && m[1]+m[2] != o.Replace {
		return nil, fmt.Errorf("%s of GNU parallel is not supported; use {}, {.}, {/}, {//}, {/.}, {#} or {1}, "+
			"or let the shell compute it. If it is text, put '' after its first character", m[1]+m[2])
	}
	t, end := &Template{}, 0
	text = o.numberColumns(text)
	for _, m := range findPlaceholders(text, o.Replace) {
		p := placeholder{text: text[m[0]:m[1]]}
		if len(m) > 2 {
			p.part = text[m[4]:m[5]]
		}
		if len(m) > 2 && m[2] >= 0 {
			if p.source, _ = strconv.Atoi(text[m[2]:m[3]]); p.source == 0 || p.source > o.Sources || p.source < -o.Sources {
				return nil, fmt.Errorf("%s names an input source or a column that does not exist (there are %d); "+
					"if it is text, choose another placeholder with -I", p.text, o.Sources)
			}
		}
		t.texts, t.placeholders, end = append(t.texts, text[end:m[0]]), append(t.placeholders, p), m[1]
	}
	t.texts = append(t.texts, text[end:])
	return t, nil
}

// Path returns the text with the arguments of the command with this number.
func (t *Template) Path(number int, args []string) string {
	text := t.texts[0]
	for i, p := range t.placeholders {
		text += strings.Join(p.values(number, args), " ") + t.texts[i+1]
	}
	return text
}

// Command returns the shell command with this number and these arguments. It fails if an argument is in a place
// where it cannot be text.
func (t *Template) Command(number int, args []string) (string, error) {
	if t.isCode {
		return strings.Join(args, " "), nil
	}
	var variables []string
	variable := func(value string) string {
		name := "pytasks_" + strconv.Itoa(len(variables)+1)
		variables = append(variables, "export "+name+"="+Quote(value)+"; ") // for sh -c, too
		return "${" + name + "}"
	}
	var text strings.Builder
	for i, p := range t.placeholders {
		text.WriteString(t.texts[i])
		for j, value := range p.values(number, args) {
			code, err := p.write(value, variable)
			if err != nil {
				return "", fmt.Errorf("%s cannot be %.200q: %w", p.text, value, err)
			}
			if j > 0 {
				text.WriteByte(' ')
			}
			text.WriteString(code)
		}
	}
	return strings.Join(variables, "") + text.String() + t.texts[len(t.placeholders)], nil
}

func (p *placeholder) values(number int, args []string) (values []string) {
	if p.part == "#" {
		return []string{strconv.Itoa(number)}
	}
	switch n := len(args); {
	case p.source > n || p.source < -n: // a short line, or the last command of --max-args
		return nil
	case p.source > 0:
		args = args[p.source-1 : p.source]
	case p.source < 0:
		args = args[n+p.source:][:1]
	}
	for _, arg := range args {
		values = append(values, partOf(arg, p.part))
	}
	return values
}

// partOf returns a part of a path. Unlike package path, it does not clean it.
func partOf(path, part string) string {
	if part == "//" {
		trimmed := strings.TrimRight(path, "/")
		slash := strings.LastIndexByte(trimmed, '/')
		switch dir := strings.TrimRight(trimmed[:slash+1], "/"); {
		case dir != "":
			return dir
		case strings.HasPrefix(path, "/"):
			return "/"
		}
		return "."
	}
	if strings.HasPrefix(part, "/") {
		path = path[strings.LastIndexByte(path, '/')+1:]
	}
	if dot := strings.LastIndexAny(path, "./"); strings.HasSuffix(part, ".") && dot >= 0 && path[dot] == '.' {
		return path[:dot]
	}
	return path
}
