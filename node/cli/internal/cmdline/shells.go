package cmdline

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/expand"
	"mvdan.cc/sh/v3/syntax"
)

// This file finds the parts of a command that a shell reads again.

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
