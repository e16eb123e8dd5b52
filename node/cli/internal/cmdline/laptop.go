package cmdline

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"

	"pytasks/node/cli/internal/userpython"
	"pytasks/node/internal/localfile"
)

// Windows rewrites what a user of Windows has typed, so that it means the same to bash on Linux. A backslash may also be
// an escape, so the files in the working directory decide what is a path.
type Windows struct {
	Warn func(string)
	// Environment is set to the folder of a Python environment if the command names a program in it.
	Environment string

	hasWarned bool
}

var (
	// newName matches a name that need not exist to be one. In data\n, the n is rather an escape.
	newName    = regexp.MustCompile(`^(?:[^"<>|+^[(]{2,}|\*)$`)
	likelyPath = regexp.MustCompile(`^[\pL\d_][^"<>|]*\\[\pL\d_{*][^"<>|\\]*\.\w+$`)
	beforeIn   = regexp.MustCompile(`^(?:[-\w.]+=|@)?`) // as in --data=in\a.csv
	// piece matches a text in quotes, or a word. A word that ends in \" is no path.
	piece      = regexp.MustCompile(`'[^']*'|"(?:\\"|[^"])*"|[^\s'"]*?\\"|[^\s'"|&;<>(),\x60]+`)
	nullDevice = regexp.MustCompile(`(?i)([<>] *)nul(\s|[;&|)]|$)`)
	dropped    = regexp.MustCompile(`(?:^|[^\\])(?:\\\\)*\\[\pL\d_]`)
	pythonName = regexp.MustCompile(`(?i)^(?:pyw?|python3?w?)(?:\.exe)?$`)
)

// Word returns a word with the path in it as the nodes know it.
func (w *Windows) Word(text string) string {
	before := beforeIn.FindString(text)
	name := text[len(before):]
	portable := localfile.FromWindows(name)
	parts := strings.Split(strings.TrimSuffix(portable, "/"), "/")
	switch {
	case portable == name, strings.Contains(portable, ":"): // as in sed s:/a:/b:
	case name[0] == '\\' && !strings.HasPrefix(strings.ToLower(portable), strings.ToLower(w.volume())):
	case path.IsAbs(portable):
		if dir, err := localfile.RealPath(localfile.Native(path.Dir(portable))); err == nil { // in the disk's spelling
			portable = path.Join(localfile.Portable(dir), path.Base(portable))
		}
		return before + portable
	case isFolder(parts[0]) && (newName.MatchString(parts[len(parts)-1]) || exists(portable)):
		return before + portable
	case likelyPath.MatchString(name) && !w.hasWarned:
		w.hasWarned = true
		w.Warn(fmt.Sprintf("%s keeps its backslash, because there is no folder %s here; if it is a path, write %s",
			name, parts[0], portable))
	}
	return text
}

// volume returns the drive or the share of the working directory. Other words that start with a backslash are escapes.
func (w *Windows) volume() string {
	here, _ := os.Getwd()
	return cmp.Or(localfile.Portable(filepath.VolumeName(here)), unknown)
}

func exists(name string) bool {
	_, err := os.Stat(name)
	return err == nil
}

func isFolder(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

// Words rewrites a program and its arguments.
func (w *Windows) Words(words []string) ([]string, error) {
	words = slices.Clone(words)
	for i := range words {
		words[i] = w.Word(words[i])
	}
	if len(words) == 0 {
		return nil, nil
	}
	program, replaced, err := w.program(words)
	return append(program, words[replaced:]...), err
}

// Code rewrites shell code.
func (w *Windows) Code(words ...string) (string, error) {
	if len(words) > 1 && strings.Count(words[0], "'") == 1 && words[0][0] == '\'' {
		return "", errors.New("cmd.exe does not know single quotes; put the command into double quotes")
	}
	code := nullDevice.ReplaceAllString(w.pieces(strings.Join(words, " ")), "$1/dev/null$2")
	file, err := syntax.NewParser().Parse(strings.NewReader(code), "")
	if err != nil {
		return code, nil // bash reports it
	}
	rewritten, done := "", uint(0)
	syntax.Walk(file, func(n syntax.Node) bool {
		call, ok := n.(*syntax.CallExpr)
		if redirect, isRedirect := n.(*syntax.Redirect); isRedirect {
			err = cmp.Or(err, checkBackslashes(code, redirect.Word))
		}
		if !ok || len(call.Args) == 0 || err != nil {
			return true
		}
		var texts []string
		for _, word := range call.Args {
			texts, err = append(texts, constant(word)), cmp.Or(err, checkBackslashes(code, word))
		}
		if strings.ContainsAny(code[call.Args[0].Pos().Offset():call.Args[0].End().Offset()], "$`") { // as in $PYTHON
			return true
		}
		program, replaced, wrong := w.program(texts)
		if start := call.Args[0].Pos().Offset(); program != nil && start >= done {
			rewritten += code[done:start] + strings.Join(program, " ") + strings.Repeat(" ", 1-min(replaced, 1))
			if done = start; replaced > 0 {
				done = call.Args[replaced-1].End().Offset()
			}
		}
		err = cmp.Or(err, wrong)
		return true
	})
	return rewritten + code[done:], err
}

// pieces applies Word to each part of some code that may be a path.
func (w *Windows) pieces(code string) string {
	return piece.ReplaceAllStringFunc(code, func(text string) string {
		if strings.HasSuffix(text, `\"`) && text[0] != '"' {
			return text
		} else if quote := text[:1]; quote == "'" || quote == `"` {
			inner := text[1 : len(text)-1]
			if first, _, _ := strings.Cut(inner, `\`); isFolder(first) { // the path may have spaces
				inner = w.Word(inner)
			}
			return quote + w.pieces(inner) + quote
		}
		return w.Word(text)
	})
}

// checkBackslashes refuses a word in which bash would silently drop one.
func checkBackslashes(code string, word *syntax.Word) error {
	for _, part := range word.Parts {
		if literal, ok := part.(*syntax.Lit); ok && dropped.MatchString(literal.Value) {
			return fmt.Errorf("bash on the nodes would drop the backslash in %s; in a path, write a slash, and otherwise "+
				"put single quotes around it", code[word.Pos().Offset():word.End().Offset()])
		}
	}
	return nil
}

// program returns the words for the nodes in place of the first words of a call, and how many of those they replace.
func (w *Windows) program(words []string) (program []string, replaced int, err error) {
	name, extension := path.Base(words[0]), strings.ToLower(path.Ext(words[0]))
	isBare, isPython := name == words[0], pythonName.MatchString(name)
	if prefix := userpython.EnvironmentOf(localfile.Native(words[0])); !isBare && prefix != "" {
		w.Environment, isBare = prefix, true
	} else if !isBare && isPython && (extension != "" || localfile.Native(words[0]) != filepath.FromSlash(words[0])) {
		w.Environment, isBare = filepath.Dir(localfile.Native(words[0])), true
	}
	switch {
	case extension == ".bat" || extension == ".cmd" || extension == ".ps1":
		return nil, 0, fmt.Errorf("%s runs only on Windows, and the nodes run Linux; use a script for Python or bash", name)
	case extension == ".py": // Windows needs no #! for it
		return []string{"python3"}, 0, nil
	case !isBare || (name == "python" || name == "python3") && name == words[0]:
	case isPython && len(words) > 1 && words[1] == "-3":
		return []string{"python3"}, 2, nil
	case isPython && len(words) > 1 && (strings.HasPrefix(words[1], "-3") || strings.HasPrefix(words[1], "-V:")):
		return nil, 0, fmt.Errorf("%s %s cannot choose a Python on the nodes; write the path of its python.exe", name, words[1])
	case isPython:
		return []string{"python3"}, 1, nil
	case extension == ".exe":
		return []string{name[:len(name)-len(extension)]}, 1, nil
	case name != words[0]:
		return []string{name}, 1, nil
	}
	return nil, 0, nil
}

// Expand replaces patterns such as *.csv with the files that match in any case. The shells of Windows leave that to
// programs. As in bash, a pattern without a match stays.
func (w *Windows) Expand(values []string) (all []string) {
	here, _ := localfile.RealPath(".")
	config := NewScanner(localfile.Portable(here), nil).config
	config.NoCaseGlob, config.NullGlob = true, true
	for _, value := range values {
		var matches []string
		if strings.ContainsAny(value, "*?") && !strings.HasPrefix(value, `\`) {
			literal := &syntax.Lit{Value: strings.ReplaceAll(localfile.FromWindows(value), "[", "[[]")}
			matches, _ = expand.Fields(&config, &syntax.Word{Parts: []syntax.WordPart{literal}}) // none after an error
		}
		if all = append(all, matches...); len(matches) == 0 {
			all = append(all, value)
		}
	}
	return all
}
