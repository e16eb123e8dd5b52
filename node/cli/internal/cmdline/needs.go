package cmdline

import (
	"io"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"

	"pytasks/node/internal/localfile"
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

// IsForShell reports whether a shell, or the first line of the file, decides how a script runs.
func (s Script) IsForShell() bool {
	return s.Interpreter == "" || slices.Contains(shells, s.Interpreter)
}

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

// Words are what a command mentions.
type Words struct {
	Needs
	Program string   // the name of its first program, without the folder; "" if there is none
	Whole   []string // its words, with patterns such as *.txt expanded, and the values of options such as --in=a
	// Parts are pieces of words that may be names, such as a.txt in -fa.txt or in "open('a.txt')".
	Parts []string
	Err   error // why the command could not be read; then the words are only a guess
}

// Scanner reads commands. It reads each folder once.
type Scanner struct {
	config  expand.Config
	folders map[string][]fs.DirEntry
}

// unknown stands for text that is known only when the command runs. No file has it in its name.
const unknown = "\U0010fffd"

// NewScanner returns a scanner for commands that run in dir with the variables env, written as KEY=value. Paths are in
// the form of localfile.Portable.
func NewScanner(dir string, env []string) *Scanner {
	s := &Scanner{folders: map[string][]fs.DirEntry{}}
	known := expand.ListEnviron(append(slices.Clone(env), "PWD="+dir, "IFS= \t\n")...)
	s.config = expand.Config{
		Env: expand.FuncEnviron(func(name string) string {
			if v := known.Get(name); v.IsSet() {
				return v.String()
			}
			return unknown
		}),
		CmdSubst: func(w io.Writer, _ *syntax.CmdSubst) error {
			_, err := io.WriteString(w, unknown)
			return err
		},
		ProcSubst: func(*syntax.ProcSubst) (string, error) { return unknown, nil },
		ReadDir2:  s.ReadDir,
	}
	return s
}

// ReadDir is os.ReadDir, but reads each folder once.
func (s *Scanner) ReadDir(dir string) (entries []fs.DirEntry, err error) {
	entries, ok := s.folders[dir]
	if !ok {
		if entries, err = os.ReadDir(localfile.Native(restoreBytes(dir))); err == nil {
			s.folders[dir] = entries
		}
	}
	return entries, err
}

// maxBeforeScript is how many words of a call may be the command of sh -c. --max-args may add thousands of others.
const maxBeforeScript = 200

// preparing are commands that often come before the one that does the work.
var preparing = []string{"cd", "set", "mkdir", "source", ".", "umask", "ulimit", "trap", "module"}

// Scan returns the words of a command.
func (s *Scanner) Scan(command string) (w Words) {
	file, err := parse(command)
	if err != nil {
		w.Err = err
		w.addParts(command)
		return w
	}
	r := s.newShellReader()
	r.readFile(file)
	w.Needs = r.Needs
	var dot *syntax.Word // as a program, it is not a folder
	syntax.Walk(file, func(n syntax.Node) bool {
		switch n := n.(type) {
		case *syntax.CallExpr:
			if len(n.Args) > 0 && (w.Program == "" || slices.Contains(preparing, w.Program)) {
				w.Program = path.Base(restoreBytes(constant(n.Args[0])))
			}
			if len(n.Args) > 0 && n.Args[0].Lit() == "." {
				dot = n.Args[0]
			}
			for _, word := range n.Args[:min(len(n.Args), maxBeforeScript)] {
				var p place
				if p.inCall(n, word); p.script != "" && len(p.script) < len(command) {
					inner := s.Scan(p.script)
					w.Whole, w.Parts = append(w.Whole, inner.Whole...), append(w.Parts, inner.Parts...)
				}
			}
		case *syntax.Word:
			if n != dot {
				s.addWord(&w, n)
			}
		}
		return true
	})
	return w
}

func (s *Scanner) addWord(w *Words, word *syntax.Word) {
	if len(word.Parts) == 0 {
		return
	}
	if usesPWD(word) { // on the node, too, $PWD/a is a
		config := s.config
		config.ReadDir2 = nil
		if text, err := expand.Literal(&config, word); err == nil {
			dir := config.Env.Get("PWD").String()
			w.addParts(restoreBytes(strings.ReplaceAll(text, dir+"/", "./")))
		}
		return
	}
	for field, err := range expand.FieldsSeq(&s.config, word) {
		if err != nil {
			return // bash reports it
		}
		field = restoreBytes(field)
		w.Whole = append(w.Whole, field)
		if name, value, ok := strings.Cut(field, "="); ok && optionName.MatchString(name) {
			w.Whole = append(w.Whole, value)
		}
		w.addParts(field)
	}
}

func usesPWD(word *syntax.Word) (uses bool) {
	syntax.Walk(word, func(n syntax.Node) bool {
		p, ok := n.(*syntax.ParamExp)
		uses = uses || ok && p.Param != nil && p.Param.Value == "PWD"
		_, isCommand := n.(*syntax.CmdSubst)
		return !isCommand
	})
	return uses
}

var optionName = regexp.MustCompile(`^[-\w.]+$`)

func (w *Words) addParts(text string) {
	if strings.Contains(text, "://") { // the path of a URL is not a file
		text = url.ReplaceAllString(text, " ")
	}
	for part := range strings.FieldsFuncSeq(text, endsPart) {
		if len(part) > 2 && part[0] == '-' && part[1] != '-' {
			w.Parts = append(w.Parts, part[2:])
		}
		w.Parts = append(w.Parts, part)
	}
}

func endsPart(r rune) bool {
	return unicode.IsSpace(r) || strings.ContainsRune("'\"`()[]{}<>|&;,:=@", r)
}

var url = regexp.MustCompile(`\w+://\S*`)

// hiddenBytes is the first of 256 private characters. They stand for bytes that the parser refuses or drops.
const hiddenBytes = 0x10fe00

// parse reads a command for bash. Texts in the result need restoreBytes.
func parse(command string) (*syntax.File, error) {
	var text strings.Builder
	for len(command) > 0 {
		r, size := utf8.DecodeRuneInString(command)
		if r == utf8.RuneError && size == 1 || r == '\r' {
			r = hiddenBytes + rune(command[0])
		}
		text.WriteRune(r)
		command = command[size:]
	}
	return syntax.NewParser(syntax.KeepComments(true)).Parse(strings.NewReader(text.String()), "")
}

func restoreBytes(text string) string {
	var out []byte
	for len(text) > 0 {
		r, size := utf8.DecodeRuneInString(text)
		if r >= hiddenBytes && r < hiddenBytes+256 {
			out = append(out, byte(r-hiddenBytes))
		} else {
			out = append(out, text[:size]...)
		}
		text = text[size:]
	}
	return string(out)
}
