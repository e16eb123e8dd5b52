package cmdline

import (
	"fmt"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"
)

// This file warns where quotes do not help: bash hands the argument over as text, and a program runs it. Any
// program may, so the rule is: the more the text around an argument looks like code, the less the argument may.

// These match the arguments that are suspect in a place. Each matches more than the one before it.
const (
	asWord       = "^\\w+\\[.*(?:\\$\\(|`)"         // gzip {}; bash runs these as names, as in read {}
	afterWords   = asWord + "|[;|`<>\n]|&&|\\$[({]" // ssh host tool {}
	afterCommand = afterWords + `|[&$]`             // watch cat {}
	// sed s/a/{}/; names such as "Ann's talk (2).pdf" pass
	inText   = afterWords + `|[\x00-\x1f"$*\\^{}#]|\pL\s*\(\s*['(]|\pL\(\D|'\s*[-+,.)]`
	inString = inText + `|&`                     // python3 -c 'print("{}")'
	inCode   = `[^-\w.+/,:=@%\x{80}-\x{10ffff}]` // flock lock -c 'cat {}'
)

var (
	ownWord     = regexp.MustCompile(`^(?:-[-\w.]+=)?[-\w.]*$`) // adds only a name or an extension
	option      = regexp.MustCompile(`^[-\w.]+=`)
	takesCode   = regexp.MustCompile(`^[gmn]?awk$|^[\w.]+(?: -\w+)* -\w*[ceE]$`) // the words before a program's text
	hasEval     = regexp.MustCompile(`\beval\s`)
	codeSigns   = regexp.MustCompile(`[;|&<>={}$]|\w[(\[]`)
	innerString = regexp.MustCompile(`(?s)"(?:\\.|[^"\\])*"|'[^']*'`)
	// textOnly programs never run their arguments or their input. One that is missing only gets a warning too many.
	textOnly = strings.Fields(`: [ basename cat cd chmod cmp cp cut date diff dirname du echo exit grep gzip head ln ls
		md5sum mkdir mv printf read rm seq sha256sum sleep sort stat tail tee test touch tr true uniq wc xz zcat`)
)

// CodeWarning returns a warning if a program may run an argument of the command with this number, or else "".
func (t *Template) CodeWarning(number int, args []string) string {
	for _, p := range t.placeholders {
		values := p.values(number, args)
		if i := slices.IndexFunc(values, p.suspect.MatchString); i >= 0 {
			return fmt.Sprintf("a program may run the argument %.100q of command %d as code; if it reads code there, "+
				"hand the argument over in a variable instead, as in X={} PROGRAM ...", values[i], number)
		}
	}
	return ""
}

// HidesFailure reports whether a command has a pipeline that succeeds although one of its first programs has failed.
func HidesFailure(command string) bool {
	bare := strings.ReplaceAll(innerString.ReplaceAllString(command, ""), "||", "")
	return strings.Contains(bare, "|") && !strings.Contains(bare, "pipefail")
}

// suspects returns patterns for the arguments that are suspect in the last node, whose text has their mark.
func suspects(stack []syntax.Node, mark string) (all []string) {
	passed, goesOn := afterWords, false // for what is printed or stored, and whether something may read that
	for i := len(stack) - 2; i >= 0; i-- {
		word, _ := stack[i+1].(*syntax.Word)
		switch n := stack[i].(type) {
		case *syntax.CmdSubst, *syntax.ProcSubst: // the output may go anywhere, but it is rarely the argument itself
			passed, goesOn, i = inText, true, 0
		case *syntax.Assign, *syntax.WordIter:
			if call, ok := stack[i-1].(*syntax.CallExpr); !ok || len(call.Args) == 0 { // X={} tool is safe
				passed, goesOn = inText, true
			}
		case *syntax.Redirect:
			if word == n.Hdoc || n.Op == syntax.WordHdoc {
				passed, goesOn = pasted(constant(word), mark), true
			}
		case *syntax.BinaryCmd:
			goesOn = goesOn || (n.Op == syntax.Pipe || n.Op == syntax.PipeAll) && stack[i+1] == n.X
		case *syntax.Stmt:
			if !goesOn && passed != afterWords && len(n.Redirs) > 0 { // a script, but more often a log
				passed, goesOn = inText, true
			}
		case *syntax.CallExpr:
			if program, args := programOf(n.Args); word != nil && (program == "echo" || program == "printf") {
				passed = afterWords + "|" + pasted(strings.Join(slices.DeleteFunc(args, isOption), " "), mark)
			} else if word != nil && !slices.Contains(textOnly, program) {
				all = append(all, inCall(n, word, mark)...)
			}
		}
	}
	if goesOn && mayRunText(stack[0]) {
		all = append(all, passed)
	}
	return all
}

// inCall returns the patterns for a word that goes to an unknown program.
func inCall(call *syntax.CallExpr, word *syntax.Word, mark string) (all []string) {
	var p place
	program, before := programOf(call.Args[:slices.Index(call.Args, word)])
	if p.inCall(call, word); p.script == "" && (program != "" || !option.MatchString(constant(word))) { // not env X={}
		all = append(all, pasted(constant(word), mark))
	}
	switch {
	case interpreter.MatchString(program) && isOnlyMarker(word) &&
		takesCode.MatchString(strings.Join(append([]string{program}, before...), " ")):
		all = append(all, inCode)
	case slices.Contains(shells, program), interpreter.MatchString(program): // they hand their arguments to a script
	case slices.ContainsFunc(before, isCommand):
		all = append(all, afterCommand)
	case slices.ContainsFunc(call.Args, isShell), // find -exec sh -c
		slices.ContainsFunc(before, func(w string) bool { return !isOption(w) && !marker.MatchString(w) }):
		all = append(all, afterWords)
	}
	return all
}

// mayRunText reports whether a script has arithmetic, or a program that is not known to be harmless.
func mayRunText(script syntax.Node) bool {
	return slices.ContainsFunc(slices.Collect(syntax.Preorder(script)), func(n syntax.Node) bool {
		switch n := n.(type) {
		case *syntax.CallExpr:
			program, _ := programOf(n.Args)
			return program != "" && !slices.Contains(textOnly, program)
		case *syntax.ArithmExp, *syntax.ArithmCmd, *syntax.LetClause, *syntax.BinaryTest, *syntax.DeclClause:
			return true
		}
		return false
	})
}

// pasted returns the pattern for a mark in a text that a program gets.
func pasted(text, mark string) string {
	if ownWord.MatchString(text) {
		return asWord
	}
	text = option.ReplaceAllString(text, "") // as in --command='cat {}'
	pattern, rest := inText, text
	for _, s := range innerString.FindAllString(text, -1) {
		if strings.Contains(s, mark) {
			pattern, rest = inString+"|"+s[:1], strings.Replace(rest, s, "", 1)
		}
	}
	first, _, hasWords := strings.Cut(strings.TrimSpace(text), " ")
	if strings.Contains(rest, mark) && (hasWords && isCommand(first) || codeSigns.MatchString(text)) {
		return inCode
	}
	return pattern
}

// programOf returns the program in the words of a call, and the words after it.
func programOf(words []*syntax.Word) (program string, args []string) {
	for _, word := range words {
		if text := constant(word); program != "" {
			args = append(args, text)
		} else if !wrapper.MatchString(text) && !option.MatchString(text) {
			program = path.Base(text)
		}
	}
	return program, args
}

// isCommand reports whether a word starts a shell command on this machine.
func isCommand(word string) bool {
	_, err := exec.LookPath(word)
	return err == nil
}

// This section finds the parts of a command that a shell reads again.

const otherShell = `another shell would run it as code; pass it on instead: sh -c 'echo "$1"' sh {}`

var (
	shells       = []string{"sh", "bash", "dash", "ksh", "zsh"}
	shortOptions = regexp.MustCompile(`^[-+][a-zA-Z]+$`)
)

// inCall notes whether a shell reads a word again: as an argument of eval, or as the command of sh -c or trap.
func (p *place) inCall(call *syntax.CallExpr, word *syntax.Word) {
	args := call.Args
	for len(args) > 0 && slices.Contains([]string{"command", "builtin"}, constant(args[0])) {
		args = args[1:]
	}
	i := slices.Index(args, word)
	if i < 1 {
		return
	}
	program, before := constant(args[0]), args[:i]
	options, follows := optionsOfShell(before)
	switch {
	case program == "eval":
		if len(args) > 2 || !isOnlyMarker(word) {
			p.only, p.why = plainText, "eval would run it as code"
		}
	case isOnlyMarker(word):
	case program == "trap" && (i == 1 || i == 2 && constant(args[1]) == "--"), follows && strings.Contains(options, "c"):
		config := NewScanner("/", nil).config
		config.ReadDir2 = nil
		if fields, err := expand.Fields(&config, word); err == nil && len(fields) == 1 {
			p.script = restoreBytes(fields[0])
		} else {
			p.only, p.why = plainText, otherShell
		}
	}
}

func isShell(w *syntax.Word) bool { return slices.Contains(shells, path.Base(constant(w))) }

// runsInput reports whether a statement is a shell that reads its commands from standard input.
func runsInput(n syntax.Node) bool {
	stmt, ok := n.(*syntax.Stmt)
	if !ok {
		return false
	}
	call, ok := stmt.Cmd.(*syntax.CallExpr)
	if !ok {
		return false
	}
	options, follows := optionsOfShell(call.Args)
	return follows && !strings.Contains(options, "c")
}

// optionsOfShell reports whether words end with a shell and its options, so that the next word would be its first
// operand. letters are the short options.
func optionsOfShell(words []*syntax.Word) (letters string, follows bool) {
	values := 0 // how many of the next words belong to options, as in -o pipefail
	for _, word := range words {
		switch text := constant(word); {
		case values > 0:
			values--
		case !follows || !strings.HasPrefix(text, "-") && !strings.HasPrefix(text, "+"):
			letters, follows = "", slices.Contains(shells, path.Base(text))
		case text == "--rcfile" || text == "--init-file":
			values = 1
		case shortOptions.MatchString(text):
			letters, values = letters+text[1:], strings.Count(strings.ToLower(text), "o")
		}
	}
	return letters, follows && values == 0
}
