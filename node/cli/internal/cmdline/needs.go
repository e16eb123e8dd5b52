package cmdline

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// Needs are what a command or a script takes from its surroundings, as far as its text shows.
type Needs struct {
	Files     []Mention
	Scripts   []Script // files that it runs
	Programs  []string // and functions, that it calls by their names
	Dirs      []string // that it changes to
	Variables []string // that it reads before it sets them; ~ counts as HOME
	Sets      []string // variables that it gives a value of its own
}

// Script is a file that is run.
type Script struct {
	Path        string
	Interpreter string // "" if the first line of the file decides
}

// Mention is a text that may be the name of a file.
type Mention struct {
	Name   string // may have gaps, which are known only when the code runs
	Use    Use
	InCode bool // it is in another language than the shell's
}

// Use is what code does with a file.
type Use int

// The values of Use.
const (
	Reads   Use = iota // or anything that is not known
	Writes             // without regard to what was there
	Appends            // to what was there
	Lists              // the name is a folder, or a pattern such as *.csv
	Labels             // a word such as "test", which is hardly meant as a folder
)

// HasGaps reports whether parts of the name are computed.
func (m Mention) HasGaps() bool { return strings.Contains(m.Name, unknown) }

var pattern = regexp.MustCompile(`\w{3}.*[*?]|[*?].*(?:\w{3}|\.\w)`)

// IsPattern reports whether a program may expand the name by itself, as with 'data/*.csv'.
func (m Mention) IsPattern() bool { return pattern.MatchString(m.Name) }

// IsVague reports whether the name could be that of any file.
func (m Mention) IsVague() bool { return strings.Trim(m.Name, unknown+"/.") == "" && m.HasGaps() }

// Fill returns the name with a text in each gap.
func (m Mention) Fill(text string) string { return strings.ReplaceAll(m.Name, unknown, text) }

// Matches reports whether a clean path may be the file. The code may have changed to any folder.
func (m Mention) Matches(name string) bool {
	texts := strings.Split(path.Clean(strings.TrimPrefix(m.Name, unknown+"/")), unknown)
	rest, ok := strings.CutSuffix("/"+name, texts[len(texts)-1])
	if len(texts) == 1 {
		return ok && strings.HasSuffix(rest, "/")
	}
	texts[0] = "/" + texts[0]
	for _, text := range texts[:len(texts)-1] {
		if ok {
			_, rest, ok = strings.Cut(rest, text)
		}
	}
	return ok
}

var (
	interpreter = regexp.MustCompile(`^(?:python|pypy|perl|ruby|node|Rscript|julia|[gmn]?awk)[\d.]*$`)
	// wrapper matches the words before the program in commands such as `timeout 5 nice -n 1 ./job`.
	wrapper = regexp.MustCompile(`^(?:(?:/usr)?/bin/)?(?:command|env|exec|nice|nohup|stdbuf|time|timeout|xargs|` +
		`uv|poetry|run)$|^-|^\d[\d.]*[smhd]?$`)
	identifier = regexp.MustCompile(`^[A-Za-z_]\w*$`)
)

// ScanScript returns the needs of a script. They are empty if its language is not known.
func (s *Scanner) ScanScript(script Script, text string) Needs {
	program := script.Interpreter
	if first, _, _ := strings.Cut(text, "\n"); program == "" && strings.HasPrefix(first, "#!") {
		words := slices.DeleteFunc(strings.Fields(first[2:]), wrapper.MatchString)
		program = path.Base(append(words, "")[0])
	}
	r := s.newShellReader()
	if program == "" || slices.Contains(shells, program) {
		r.readText(text)
	} else if interpreter.MatchString(program) {
		r.readCode(program, text)
	}
	return r.Needs
}

// shellReader collects needs in the order in which a shell would meet them.
type shellReader struct {
	Needs
	values map[string]string // of the variables that have been set
	env    func(name string) string
	depth  int
}

func (s *Scanner) newShellReader() *shellReader {
	return &shellReader{values: map[string]string{}, env: func(name string) string {
		if name == "PWD" {
			return "."
		}
		return s.config.Env.Get(name).String()
	}}
}

func (r *shellReader) readText(text string) {
	const maxDepth = 8 // a variable can hold code that runs the variable
	if file, err := parse(text); err == nil && r.depth < maxDepth {
		r.depth++
		r.readFile(file)
		r.depth--
	}
}

func (r *shellReader) readFile(file *syntax.File) {
	var functions []*syntax.Stmt // they run after the assignments below them
	for _, stmt := range file.Stmts {
		if f, ok := stmt.Cmd.(*syntax.FuncDecl); ok {
			functions = append(functions, f.Body)
		} else {
			r.walk(stmt)
		}
	}
	for _, body := range functions {
		r.walk(body)
	}
}

// walk takes an assignment after its value, so that N=${N:-1} reads N.
func (r *shellReader) walk(top syntax.Node) {
	var stack []syntax.Node
	syntax.Walk(top, func(n syntax.Node) bool {
		if n != nil {
			stack = append(stack, n)
			r.enter(n)
			return true
		}
		if a, ok := stack[len(stack)-1].(*syntax.Assign); ok && a.Name != nil {
			if a.Append {
				r.get(a.Name.Value)
			}
			if d, ok := stack[len(stack)-2].(*syntax.DeclClause); !a.Naked || ok && d.Variant.Value == "local" {
				r.set(a.Name.Value, r.text(a.Value))
			}
		}
		stack = stack[:len(stack)-1]
		return true
	})
}

func (r *shellReader) get(name string) {
	if _, isSet := r.values[name]; !isSet && identifier.MatchString(name) && !slices.Contains(r.Variables, name) {
		r.Variables = append(r.Variables, name)
	}
}

func (r *shellReader) set(name, value string) {
	if _, isSet := r.values[name]; !isSet && !slices.Contains(r.Variables, name) {
		r.Sets = append(r.Sets, name)
	}
	if len(value) > maxName {
		value = unknown
	}
	r.values[name] = value
}

func (r *shellReader) enter(n syntax.Node) {
	switch n := n.(type) {
	case *syntax.Word:
		if len(n.Parts) > 0 {
			if first, ok := n.Parts[0].(*syntax.Lit); ok && (first.Value == "~" || strings.HasPrefix(first.Value, "~/")) {
				r.get("HOME")
			}
		}
	case *syntax.ParamExp:
		if n.Param != nil {
			r.get(n.Param.Value)
		}
		if r.compute(n.Index); n.Slice != nil {
			r.compute(n.Slice.Offset, n.Slice.Length)
		}
	case *syntax.ArithmExp:
		r.compute(n.X)
	case *syntax.ArithmCmd:
		r.compute(n.X)
	case *syntax.LetClause:
		r.compute(n.Exprs...)
	case *syntax.CStyleLoop:
		r.compute(n.Init, n.Cond, n.Post)
	case *syntax.BinaryTest:
		if slices.Contains(comparisons, n.Op.String()) {
			for _, side := range []syntax.TestExpr{n.X, n.Y} {
				if word, ok := side.(*syntax.Word); ok {
					r.compute(word)
				}
			}
		}
	case *syntax.UnaryTest:
		if word, ok := n.X.(*syntax.Word); ok && n.Op == syntax.TsVarSet {
			r.get(word.Lit())
		} else if ok && n.Op != syntax.TsEmpStr && n.Op != syntax.TsNempStr {
			r.mention(word, Reads)
		}
	case *syntax.WordIter:
		for _, word := range n.Items {
			r.mention(word, Reads)
		}
		r.set(n.Name.Value, unknown)
	case *syntax.Redirect:
		switch n.Op.String() {
		case ">>", "&>>":
			r.mention(n.Word, Appends)
		case ">", "&>", ">|":
			r.mention(n.Word, Writes)
		case "<", "<>":
			r.mention(n.Word, Reads)
		}
	case *syntax.Stmt:
		if call, ok := n.Cmd.(*syntax.CallExpr); ok {
			r.call(call.Args, n.Redirs)
		}
	}
}

// compute notes the variables in arithmetic, where they need no dollar sign.
func (r *shellReader) compute(all ...syntax.ArithmExpr) {
	for _, x := range all {
		switch x := x.(type) {
		case *syntax.Word:
			r.get(x.Lit())
		case *syntax.ParenArithm:
			r.compute(x.X)
		case *syntax.UnaryArithm:
			r.compute(x.X)
		case *syntax.BinaryArithm:
			if word, ok := x.X.(*syntax.Word); ok && x.Op == syntax.Assgn {
				r.compute(x.Y)
				r.set(word.Lit(), unknown)
			} else {
				r.compute(x.X, x.Y)
			}
		}
	}
}

// text returns a word without its quotes, and with gaps for what is computed.
func (r *shellReader) text(word *syntax.Word) (text string) {
	if word == nil {
		return unknown
	}
	for _, part := range word.Parts {
		switch part := part.(type) {
		case *syntax.Lit:
			text += restoreBytes(escaped.ReplaceAllString(part.Value, "$1"))
		case *syntax.SglQuoted:
			text += restoreBytes(part.Value)
		case *syntax.DblQuoted:
			text += r.text(&syntax.Word{Parts: part.Parts})
		case *syntax.ParamExp:
			text += r.value(part)
		default:
			text += unknown
		}
	}
	return text
}

var escaped = regexp.MustCompile(`\\([ "$\\])`)

func (r *shellReader) value(p *syntax.ParamExp) string {
	if p.Param == nil || p.Length || p.Excl || p.Index != nil || p.Slice != nil || p.Repl != nil {
		return unknown
	}
	value, isSet := r.values[p.Param.Value]
	if !isSet {
		value = r.env(p.Param.Value)
	}
	switch {
	case p.Exp == nil:
		return value
	case !slices.Contains([]string{":-", "-", ":=", "="}, p.Exp.Op.String()):
		return unknown
	case value == unknown:
		return r.text(p.Exp.Word)
	}
	return value
}

// maxName is the length in bytes from which a text is not taken for a path.
const maxName = 1024

func (r *shellReader) mention(word *syntax.Word, use Use) {
	name := r.text(word)
	if option, value, ok := strings.Cut(name, "="); ok && optionName.MatchString(option) && use == Reads {
		name = value
	}
	if use == Reads && slices.ContainsFunc(word.Parts, func(part syntax.WordPart) bool {
		lit, ok := part.(*syntax.Lit)
		return ok && strings.ContainsAny(lit.Value, "*?")
	}) {
		use = Lists
	}
	r.addFile(Mention{Name: name, Use: use})
	if use == Reads && strings.ContainsAny(name, ",:@*") && !strings.Contains(name, "://") { // as in a,b or "from 'a/*'"
		for part := range strings.FieldsFuncSeq(name, endsPart) {
			if !strings.Contains(name, " ") || strings.Contains(part, "*") {
				r.addFile(Mention{Name: part})
			}
		}
	}
}

func (n *Needs) addFile(m Mention) {
	if m.Name != "" && len(m.Name) < maxName && (m.Use == Appends || !m.IsVague()) && !slices.Contains(n.Files, m) {
		n.Files = append(n.Files, m)
	}
}
