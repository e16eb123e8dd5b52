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

// This file keeps arguments text. The right quotes depend on where a placeholder stands, so a parser for bash
// reads the command, with a marker in place of each placeholder.

var (
	plainText = regexp.MustCompile(`^[-_.+A-Za-z0-9/]+$`)
	number    = regexp.MustCompile(`^[-+]?(?:[0-9]+|0[xX][0-9a-fA-F]+)$`)
	marker    = regexp.MustCompile(`PytasksMarker(\d+)_`)
)

// comparisons are the operators of [[ ]] that compute with their operands.
var comparisons = []string{"-eq", "-ne", "-le", "-ge", "-lt", "-gt"}

// Quote returns a text as one word for the shell.
func Quote(text string) string {
	if plainText.MatchString(text) {
		return text
	}
	return quoteAlways(text)
}

func quoteAlways(text string) string { return "'" + strings.ReplaceAll(text, "'", `'"'"'`) + "'" }

// place describes where a placeholder stands.
type place struct {
	close, open string // end the quotes around it, and start them again
	joins       bool   // even plain text needs quotes, or it would be part of a variable's name or of a redirection
	indirect    bool   // the shell reads the place twice, as in backquotes, so the value goes into a variable
	inDocument  bool   // it is in the text of a here-document
	inComment   bool
	script      string // the command of sh -c that it is part of, with the markers; "" if there is none
	inner       *place // where it stands in script

	only     *regexp.Regexp // the values that are safe; nil means all
	why      string         // why others are not
	suspects []string       // patterns for the values that a program may run
}

// write returns shell code for a value. variable stores a value, and returns its expansion.
func (p *place) write(value string, variable func(string) string) (string, error) {
	if p.inner != nil {
		var err error
		if value, err = p.inner.write(value, variable); err != nil {
			return "", err
		}
	}
	switch {
	case p.only != nil && !p.only.MatchString(value):
		return "", errors.New(p.why)
	case p.inComment:
		return Quote(strings.ReplaceAll(value, "\n", " ")), nil
	case p.inDocument:
		return variable(value), nil
	case p.only == number || plainText.MatchString(value) && !p.joins:
		return value, nil
	case p.indirect && p.open == `"`:
		return variable(value), nil
	case p.indirect:
		return p.close + `"` + variable(value) + `"` + p.open, nil
	}
	return p.close + quoteAlways(value) + p.open, nil
}

// findPlaces sets the place of each placeholder.
func (t *Template) findPlaces() error {
	markerOf := func(i int) string { return "PytasksMarker" + strconv.Itoa(i) + "_" }
	text := t.texts[0]
	for i := range t.placeholders {
		text += markerOf(i) + t.texts[i+1]
	}
	for i := range t.placeholders {
		p, patterns := &t.placeholders[i], []string{asWord}
		for at, script := &p.place, text; ; at, script = at.inner, at.script {
			*at = findPlace(script, markerOf(i))
			patterns = append(patterns, at.suspects...)
			before, after, _ := strings.Cut(script, markerOf(i))
			if err := at.checkNeighbours(p.text, before, after); err != nil {
				return err
			}
			if at.script == "" {
				break
			}
			at.inner = &place{}
		}
		p.suspect = regexp.MustCompile(strings.Join(patterns, "|"))
	}
	return nil
}

// findPlace returns the place of a marker in a script.
func findPlace(script, mark string) place {
	file, err := parse(script)
	if err != nil { // plain values are safe anywhere, and bash reports real mistakes
		return place{only: plainText, why: "the command is not valid for bash: " + marker.ReplaceAllString(err.Error(), "{}")}
	}
	found := place{only: plainText, why: "it cannot be quoted in this place"}
	var stack []syntax.Node
	syntax.Walk(file, func(n syntax.Node) bool {
		if n == nil {
			stack = stack[:len(stack)-1]
			return true
		}
		if stack = append(stack, n); strings.Contains(textOf(n), mark) {
			found = placeOf(stack)
			if found.suspects = suspects(stack, mark); hasEval.MatchString(script) { // of a variable, or of $1
				found.suspects = append(found.suspects, afterWords)
			}
		}
		return true
	})
	return found
}

// textOf returns the text of a node that has no children.
func textOf(n syntax.Node) string {
	switch n := n.(type) {
	case *syntax.Lit:
		return n.Value
	case *syntax.SglQuoted:
		return n.Value
	case *syntax.Comment:
		return n.Text
	}
	return ""
}

// checkNeighbours looks at the text around the placeholder with this name.
func (p *place) checkNeighbours(name, before, after string) error {
	if p.open == "'" || p.inComment {
		return nil
	}
	escapes := func(text string) bool { return (len(text)-len(strings.TrimRight(text, `\`)))%2 == 1 }
	if escapes(before) {
		return fmt.Errorf(`a backslash before %s would change the argument; write two, or none`, name)
	}
	if rest, ok := strings.CutSuffix(before, "$"); ok && !escapes(rest) && p.open != "$'" {
		return fmt.Errorf(`$%s is ambiguous; write \$%[1]s for a dollar sign before the argument, `+
			`or a variable without braces, such as $1`, name)
	}
	if p.open == "" && p.only != number && (strings.HasPrefix(after, "<") || strings.HasPrefix(after, ">")) {
		p.joins = true
	}
	return nil
}

// placeOf returns the place of the last node. The others contain it.
func placeOf(stack []syntax.Node) (p place) {
	switch leaf := stack[len(stack)-1].(type) {
	case *syntax.Comment:
		return place{inComment: true}
	case *syntax.SglQuoted:
		if p.close, p.open = "'", "'"; leaf.Dollar {
			p.open = "$'"
		}
	}
	near := true // no command substitution is between the node and the placeholder
	for i := len(stack) - 2; i >= 0; i-- {
		child := stack[i+1]
		switch n := stack[i].(type) {
		case *syntax.CmdSubst:
			near, p.indirect = false, p.indirect || n.Backquotes
		case *syntax.ProcSubst:
			near = false
		case *syntax.Redirect:
			if child == n.Hdoc {
				p.inHereDocument(n, near)
			}
			if near && (child == n.Hdoc || n.Op == syntax.WordHdoc) && runsInput(stack[i-1]) {
				p.inDocument, p.indirect = false, false
				p.only, p.why = plainText, otherShell
			}
		default:
			if near {
				p.inside(n, child)
			}
		}
	}
	return p
}

func (p *place) inHereDocument(r *syntax.Redirect, near bool) {
	p.indirect = true
	if end := r.Word.Lit(); near && (end == "" || strings.Contains(end, `\`)) {
		p.only, p.why = plainText, "it cannot be quoted in a here-document whose end mark has quotes"
	} else if near {
		p.inDocument = true
	}
}

// inside notes what a node means for a placeholder in its child.
func (p *place) inside(n, child syntax.Node) {
	arithmetic := false
	switch n := n.(type) {
	case *syntax.DblQuoted:
		if p.open == "" {
			p.close, p.open = `"`, `"`
		}
	case *syntax.ParamExp:
		switch {
		case child == n.Param && n.Short:
			p.joins = true
		case n.Exp != nil && child == n.Exp.Word, n.Repl != nil && (child == n.Repl.Orig || child == n.Repl.With):
			p.indirect = true
		case child == n.Param:
			p.only, p.why = plainText, "it is part of the name of a variable"
		default:
			arithmetic = true
		}
	case *syntax.ArithmExp, *syntax.ArithmCmd, *syntax.LetClause, *syntax.CStyleLoop:
		arithmetic = true
	case *syntax.BinaryTest:
		arithmetic = slices.Contains(comparisons, n.Op.String())
	case *syntax.Assign:
		if arithmetic = n.Index != nil && child == n.Index; child == n.Name {
			p.only, p.why = plainText, "it is part of the name of a variable"
		}
	case *syntax.ArrayElem:
		arithmetic = n.Index != nil && child == n.Index
	case *syntax.ExtGlob:
		p.only, p.why = plainText, "it is part of a pattern"
	case *syntax.CallExpr:
		if word, ok := child.(*syntax.Word); ok && p.only == nil {
			p.inCall(n, word)
		}
	}
	if arithmetic {
		p.only, p.why = number, "bash computes with it, so it must be a whole number"
	}
}

// isOnlyMarker reports whether a word is one placeholder. In sh -c {}, the user wants to run the argument.
func isOnlyMarker(word *syntax.Word) bool {
	text := constant(word)
	return marker.FindString(text) == text
}

// constant returns a word without its quotes and expansions.
func constant(word *syntax.Word) (text string) {
	syntax.Walk(word, func(n syntax.Node) bool {
		text += textOf(n)
		return true
	})
	return text
}
