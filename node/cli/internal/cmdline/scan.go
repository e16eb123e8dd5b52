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
)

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

// NewScanner returns a scanner for commands that run in dir with the variables env, written as KEY=value.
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
		if entries, err = os.ReadDir(restoreBytes(dir)); err == nil {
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
