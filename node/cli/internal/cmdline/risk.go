package cmdline

import (
	"cmp"
	"fmt"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// This file warns where quotes do not help: bash hands the argument over as text, and a program runs it.
//
// Any program may do that, so there is no list of interpreters. The rule looks at the argument and at its
// neighbours: the more the text around it looks like code, the less the argument may look like code.

// risk says how an argument reaches a program. Each value includes the dangers of those before it.
type risk int

const (
	asWord       risk = iota // as a word of its own: gzip {}
	afterWords               // after words that the program may join to a command: ssh host tool {}
	afterCommand             // after the name of a command: watch cat {}
	inText                   // inside a longer text: sed s/a/{}/
	inString                 // between quotes in that text: python3 -c 'print("{}")'
	inCode                   // in a text that looks like code, without quotes: flock lock -c 'cat {}'
)

var (
	shellCode = regexp.MustCompile("[;|`<>\n]|&&|\\$[({]")
	// runsAsName matches what bash runs wherever it expects the name of a variable, as in read {} or test -v {}.
	runsAsName = regexp.MustCompile("^\\w+\\[.*(?:\\$\\(|`)")
	// unlikeName matches what ordinary names such as "Ann's talk (2).pdf" do not have.
	unlikeName = regexp.MustCompile("[\\x00-\\x1f\"$*;<>\\\\^`{|}#]|&&|\\pL\\s*\\(\\s*['(]|\\pL\\(\\D|'\\s*[-+,.)]")
	unlikeWord = regexp.MustCompile(`[^-\w.+/,:=@%\x{80}-\x{10ffff}]`)
	// ownWord matches words that only add a name or an extension to the argument.
	ownWord     = regexp.MustCompile(`^(?:-[-\w.]+=)?[-\w.]*$`)
	codeSigns   = regexp.MustCompile(`[;|&<>={}$]|\w[(\[]`)
	innerString = regexp.MustCompile(`(?s)"(?:\\.|[^"\\])*"|'[^']*'`)
)

// textOnly are programs that never run their arguments or their input. One that is missing here only gets a
// warning too many.
var textOnly = strings.Fields(`: [ basename bzip2 cat cd chmod cksum cmp cp cut date diff dirname du echo exit false
	grep gunzip gzip head ln ls md5sum mkdir mv paste printf read realpath rm seq sha256sum sleep sort stat tail tee
	test touch tr true uniq wc xz zcat`)

// exposure is the greatest risk of a placeholder.
type exposure struct {
	risk
	program string // that gets the argument
	quote   string // around it, for inString
}

func (e *exposure) raise(to exposure) {
	if to.risk > e.risk {
		*e = to
	}
}

func (e exposure) atMost(limit risk) exposure {
	return exposure{min(e.risk, limit), e.program, e.quote}
}

func (e exposure) mayRun(value string) bool {
	return runsAsName.MatchString(value) || e.risk >= afterWords && shellCode.MatchString(value) ||
		(e.risk == afterCommand || e.risk == inString) && strings.ContainsAny(value, "&$") ||
		e.risk >= inText && unlikeName.MatchString(value) ||
		e.risk == inString && strings.Contains(value, e.quote) ||
		e.risk == inCode && unlikeWord.MatchString(value)
}

// CodeWarning returns a warning if a program may run an argument of the command with this number, or else "".
func (t *Template) CodeWarning(number int, args []string) string {
	for _, p := range t.placeholders {
		values := p.values(number, args)
		if i := slices.IndexFunc(values, p.exposure.mayRun); i >= 0 {
			return fmt.Sprintf("%s may run the argument %.100q of command %d as code; if it reads code there, "+
				"hand the argument over in a variable instead, as in X=%s %[1]s ...",
				cmp.Or(p.exposure.program, "bash"), values[i], number, strings.Replace(p.text, "the argument", "{}", 1))
		}
	}
	return ""
}

// trace raises e to the exposure of a marker in a script. With the mark "$", it takes each variable for the
// argument. That is a guess, so ordinary names pass.
func (e *exposure) trace(script, mark string) {
	file, err := parse(script)
	if err != nil {
		return // findPlace allows only plain text
	}
	isStored := false
	eachNode(file, func(stack []syntax.Node) {
		var found exposure
		switch n := stack[len(stack)-1]; {
		case mark != "$" && strings.Contains(textOf(n), mark):
			isStored = e.follow(stack, mark) || isStored
		case mark == "$" && computes(n):
			found = exposure{risk: inText, program: "bash"}
		case mark == "$":
			if v, ok := n.(*syntax.ParamExp); ok && v.Param != nil {
				found.follow(stack, v.Param.Value)
			}
		}
		e.raise(found.atMost(inText))
	})
	if isStored {
		e.trace(script, "$")
	}
}

// computes reports whether bash may read the values of variables as arithmetic in a node.
func computes(n syntax.Node) bool {
	var p place
	_, isExpansion := n.(*syntax.ParamExp)
	if d, ok := n.(*syntax.DeclClause); ok {
		return len(d.Args) > 0 && d.Args[0].Value != nil && d.Args[0].Value.Lit() == "-i"
	} else if !isExpansion {
		p.inside(n, nil)
	}
	return p.only == number
}

// follow goes outwards from the last node, which has the argument where its text has mark; what a program prints
// may contain what it got. follow reports whether a variable may get the argument.
func (e *exposure) follow(stack []syntax.Node, mark string) (isStored bool) {
	var text exposure // how the argument stands in the text so far
	isSaved := false
	limit := inCode // less once the argument has passed through a program such as wc
	for i := len(stack) - 2; i >= 0; i-- {
		word, _ := stack[i+1].(*syntax.Word)
		var p place
		if p.inside(stack[i], stack[i+1]); p.only == number {
			e.raise(exposure{risk: inText, program: "bash"})
		} else if word != nil && (p.script == "" || !marker.MatchString(mark)) { // findPlaces quotes it for sh -c
			text.raise(pasted(constant(word), mark).atMost(limit))
		}
		switch n := stack[i].(type) {
		case *syntax.Assign, *syntax.WordIter:
			isStored, isSaved = true, true
		case *syntax.CallExpr:
			if word != nil {
				text, limit = e.inCall(n, word, mark, text), inText
				isStored = isStored || hasNode[*syntax.FuncDecl](stack[0])
			}
		case *syntax.Redirect:
			if word != n.Hdoc && n.Op != syntax.WordHdoc && !hasNode[*syntax.ProcSubst](n) {
				return isStored // it is the name of a file
			}
			isStored = e.feed(stack[i-1], text) || isStored
		case *syntax.BinaryCmd:
			if (n.Op == syntax.Pipe || n.Op == syntax.PipeAll) && stack[i+1] == n.X {
				isStored, isSaved = e.feed(n.Y, text) || isStored, true // perhaps by tee
			}
		case *syntax.Stmt:
			if text.risk > asWord && (isSaved || slices.ContainsFunc(n.Redirs, writesFile)) {
				e.feed(stack[0], text.atMost(inText)) // any program may run the file or the variable
			}
		}
	}
	return isStored
}

func writesFile(r *syntax.Redirect) bool { return r.Op == syntax.RdrOut || r.Op == syntax.AppOut }

func hasNode[T syntax.Node](top syntax.Node) bool {
	return slices.ContainsFunc(slices.Collect(syntax.Preorder(top)), func(n syntax.Node) bool { _, ok := n.(T); return ok })
}

// inCall notes what the program of a call may do with a word, and returns how the argument stands in its output.
func (e *exposure) inCall(call *syntax.CallExpr, word *syntax.Word, mark string, text exposure) (printed exposure) {
	program, before := programOf(call.Args[:slices.Index(call.Args, word)])
	if program == "" && word != call.Args[0] && !option.MatchString(constant(word)) {
		program = constant(call.Args[0]) // env -S
	}
	switch {
	case program == "echo" || program == "printf":
		_, all := programOf(call.Args)
		if all = slices.DeleteFunc(all, isOption); program == "printf" && len(all) > 0 {
			all = []string{strings.ReplaceAll(strings.TrimSuffix(all[0], `\n`), "%s", mark)}
		}
		text.raise(pasted(strings.Join(all, " "), mark))
		return text
	case program == "" || slices.Contains(textOnly, program):
		return printed
	case slices.Contains(shells, program): // its command has the following words as $1, $2 ...
		for _, code := range before {
			e.trace(code, "$")
		}
	case interpreter.MatchString(program): // it hands them to its script
	case slices.ContainsFunc(before, isCommand):
		text.raise(exposure{risk: afterCommand})
	case slices.ContainsFunc(call.Args, isShell), // find -exec sh -c
		slices.ContainsFunc(before, func(w string) bool { return !isOption(w) && !marker.MatchString(w) }):
		text.raise(exposure{risk: afterWords})
	}
	text.program = program
	e.raise(text)
	return printed
}

// feed notes that the programs in a node read a text with the argument, and reports whether one stores it.
func (e *exposure) feed(reader syntax.Node, text exposure) (isStored bool) {
	text.risk = max(text.risk, afterWords)
	for n := range syntax.Preorder(reader) {
		if call, ok := n.(*syntax.CallExpr); ok {
			if text.program, _ = programOf(call.Args); text.program != "" && !slices.Contains(textOnly, text.program) {
				e.raise(text)
			}
			isStored = isStored || text.program == "read"
		}
	}
	return isStored
}

// pasted returns how a mark stands in a text that a program gets.
func pasted(text, mark string) exposure {
	if ownWord.MatchString(text) {
		return exposure{}
	}
	e, rest := exposure{risk: inText}, text
	for _, s := range innerString.FindAllString(text, -1) {
		if strings.Contains(s, mark) {
			e, rest = exposure{risk: inString, quote: s[:1]}, strings.Replace(rest, s, "", 1)
		}
	}
	first, _, hasWords := strings.Cut(strings.TrimSpace(text), " ")
	if _, value, ok := strings.Cut(first, "="); ok { // as in --command='cat {}'
		first = value
	}
	isCode := hasWords && isCommand(first) || codeSigns.MatchString(option.ReplaceAllString(text, ""))
	if isCode && strings.Contains(rest, mark) {
		e.risk = inCode
	}
	return e
}

var option = regexp.MustCompile(`^[-\w.]+=`)

// programOf returns the program in the words of a call, and the words after it.
func programOf(words []*syntax.Word) (program string, args []string) {
	for _, word := range words {
		switch text := constant(word); {
		case program != "":
			args = append(args, text)
		case !wrapper.MatchString(text) && !option.MatchString(text):
			program = marker.ReplaceAllString(path.Base(text), "{}")
		}
	}
	return program, args
}

// isCommand reports whether a word starts a shell command on this machine.
func isCommand(word string) bool {
	if strings.Contains(word, "/") {
		return strings.HasPrefix(word, "./") || strings.Contains(word, "bin/")
	}
	_, err := exec.LookPath(word)
	return err == nil || slices.Contains(textOnly, word)
}
