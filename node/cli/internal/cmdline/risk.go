package cmdline

import (
	"fmt"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strconv"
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
	// unlikeName matches what ordinary names such as "Ann's talk (2).pdf" do not have.
	unlikeName = regexp.MustCompile("[\\x00-\\x1f\"$*;<>\\\\^`{|}#]|&&|\\pL\\s*\\(\\s*['(]|\\pL\\(\\D|'\\s*[-+,.)]")
	unlikeWord = regexp.MustCompile(`[^-\w.+/,:=@%\x{80}-\x{10ffff}]`)
	// ownWord matches words that only add a name or an extension to the argument.
	ownWord     = regexp.MustCompile(`^(?:[-\w.]+=)?[-\w.]*$`)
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

func (e exposure) mayRun(value string) bool {
	return e.risk >= afterWords && shellCode.MatchString(value) ||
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
				"hand the argument over in a variable instead, as in X=%s %[1]s ...", p.exposure.program, values[i],
				number, strings.Replace(p.text, "the argument", "{}", 1))
		}
	}
	return ""
}

// tracer follows an argument through a script, and through the variables that get it.
type tracer struct {
	exposure
	file     *syntax.File
	followed map[string]bool // variables and files
}

// trace returns the exposure of a marker in a script.
func trace(script, mark string) exposure {
	file, err := parse(script)
	if err != nil {
		return exposure{} // findPlace allows only plain text
	}
	t := &tracer{file: file, followed: map[string]bool{}}
	eachNode(file, func(stack []syntax.Node) {
		if strings.Contains(textOf(stack[len(stack)-1]), mark) {
			t.follow(stack, mark, exposure{})
		}
	})
	return t.exposure
}

// eachNode calls visit with each node, which is last in the stack of those that contain it.
func eachNode(top syntax.Node, visit func(stack []syntax.Node)) {
	var stack []syntax.Node
	syntax.Walk(top, func(n syntax.Node) bool {
		if n == nil {
			stack = stack[:len(stack)-1]
		} else {
			stack = append(stack, n)
			visit(stack)
		}
		return true
	})
}

// follow goes outwards from the last node, which has the argument where its text has mark. What a program
// prints may contain what it got; printed is how the argument stands in the text that has come so far.
func (t *tracer) follow(stack []syntax.Node, mark string, printed exposure) {
	for i := len(stack) - 2; i >= 0; i-- {
		word, _ := stack[i+1].(*syntax.Word)
		var p place
		if p.inside(stack[i], stack[i+1]); p.only == number {
			t.raise(exposure{risk: inCode, program: "bash"})
		}
		switch n := stack[i].(type) {
		case *syntax.Assign:
			if n.Name != nil {
				if word != nil {
					printed.raise(pasted(constant(word), mark))
				}
				t.followVariable(regexp.QuoteMeta(n.Name.Value), printed)
			}
		case *syntax.WordIter:
			t.followVariable(regexp.QuoteMeta(n.Name.Value), exposure{})
		case *syntax.CallExpr:
			if word == nil {
				break
			}
			if p.script == "" || !marker.MatchString(mark) { // findPlaces quotes a placeholder for sh -c
				printed.raise(pasted(constant(word), mark))
			}
			printed = t.inCall(n, word, mark, printed)
		case *syntax.DeclClause:
			if slices.ContainsFunc(n.Args, func(a *syntax.Assign) bool { return a.Value != nil && a.Value.Lit() == "-i" }) {
				t.raise(exposure{risk: inCode, program: "bash"})
			}
		case *syntax.Redirect:
			if word != nil && (word == n.Hdoc || n.Op == syntax.WordHdoc) {
				printed.raise(pasted(constant(word), mark))
				t.feed(stack[i-1], printed)
			}
		case *syntax.BinaryCmd:
			if (n.Op == syntax.Pipe || n.Op == syntax.PipeAll) && stack[i+1] == n.X {
				t.feed(n.Y, printed)
			}
		case *syntax.Stmt:
			for _, r := range n.Redirs {
				t.followOutput(r, printed)
			}
		}
	}
}

// inCall notes what the program of a call may do with a word, and returns how the argument stands in its output.
func (t *tracer) inCall(call *syntax.CallExpr, word *syntax.Word, mark string, e exposure) (printed exposure) {
	program, before := programOf(call.Args[:slices.Index(call.Args, word)])
	isShell := func(w *syntax.Word) bool { return slices.Contains(shells, path.Base(constant(w))) }
	switch {
	case program == "echo" || program == "printf":
		var words []string
		for _, w := range call.Args[1:] {
			if text := constant(w); !isOption(text) {
				words = append(words, strings.ReplaceAll(strings.TrimSuffix(text, `\n`), "%s", mark))
			}
		}
		if program == "printf" {
			words = words[:min(1, len(words))]
		}
		e.raise(pasted(strings.Join(words, " "), mark))
		return e
	case program == "" || slices.Contains(textOnly, program):
		return exposure{}
	case slices.Contains(shells, program): // it reads the words after its command as $1, $2 ...
		for _, code := range before {
			if file, err := parse(code); err == nil {
				inner := &tracer{file: file, followed: map[string]bool{}}
				inner.followVariable(`\d+|[@*]`, e)
				t.raise(inner.exposure)
			}
		}
	case interpreter.MatchString(program): // it hands them to its script
	case slices.ContainsFunc(before, isCommand):
		e.raise(exposure{risk: afterCommand})
	case slices.ContainsFunc(call.Args, isShell), // find -exec sh -c
		slices.ContainsFunc(before, func(w string) bool { return !isOption(w) && !marker.MatchString(w) }):
		e.raise(exposure{risk: afterWords})
	}
	e.program = program
	t.raise(e)
	t.followVariable(`\d+|[@*]`, e) // the program may be a function
	return exposure{}
}

// feed notes that the programs in a node read the argument on standard input.
func (t *tracer) feed(reader syntax.Node, e exposure) {
	e.risk = max(e.risk, afterWords)
	for n := range syntax.Preorder(reader) {
		switch n := n.(type) {
		case *syntax.Redirect:
			t.followOutput(n, e)
		case *syntax.CallExpr:
			var args []string
			switch e.program, args = programOf(n.Args); {
			case e.program == "read":
				t.followVariable(`\w+`, e)
			case e.program == "tee" && len(args) > 0:
				t.followFile(args[len(args)-1], e)
			case e.program != "" && !slices.Contains(textOnly, e.program):
				t.raise(e)
			}
		}
	}
}

// followOutput follows a text with this exposure into the file of a redirection.
func (t *tracer) followOutput(r *syntax.Redirect, e exposure) {
	if r.Op == syntax.RdrOut || r.Op == syntax.AppOut {
		t.followFile(constant(r.Word), e)
	}
}

// followFile feeds a text that is written to a file to the statements that name the file.
func (t *tracer) followFile(name string, e exposure) {
	if e.risk == asWord || !t.isNew(">"+name, e) {
		return
	}
	eachNode(t.file, func(stack []syntax.Node) {
		if word, ok := stack[len(stack)-1].(*syntax.Word); ok && path.Base(constant(word)) == path.Base(name) {
			if r, ok := stack[len(stack)-2].(*syntax.Redirect); !ok || r.Op == syntax.RdrIn {
				t.feed(stack[len(stack)-3], e)
			}
		}
	})
}

func (t *tracer) isNew(name string, e exposure) bool {
	key := name + " " + strconv.Itoa(int(e.risk))
	defer func() { t.followed[key] = true }()
	return !t.followed[key]
}

// followVariable follows the uses of the variables that match a pattern. They hold a text with this exposure.
func (t *tracer) followVariable(pattern string, holds exposure) {
	if !t.isNew(pattern, holds) {
		return
	}
	names := regexp.MustCompile("^(?:" + pattern + ")$")
	eachNode(t.file, func(stack []syntax.Node) {
		if lit, ok := stack[len(stack)-1].(*syntax.Lit); ok && names.MatchString(lit.Value) {
			p, isUse := stack[len(stack)-2].(*syntax.ParamExp)
			if isUse && p.Param == lit || isComputed(stack) {
				t.follow(stack, lit.Value, holds)
			}
		}
	})
}

// isComputed reports whether the last node is an operand of arithmetic, where a variable needs no dollar sign.
func isComputed(stack []syntax.Node) bool {
	var p place
	p.inside(stack[len(stack)-3], stack[len(stack)-2])
	_, isOperand := stack[len(stack)-3].(*syntax.BinaryArithm)
	return isOperand || p.only == number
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
	if strings.Contains(rest, mark) && (hasWords && isCommand(first) || codeSigns.MatchString(option.ReplaceAllString(text, ""))) {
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
