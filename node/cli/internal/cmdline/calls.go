package cmdline

import (
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// This file knows what common programs do with their arguments.

// call notes the needs of a program with its arguments.
func (r *shellReader) call(words []*syntax.Word, redirects []*syntax.Redirect) {
	var args []string
	for _, word := range words {
		args = append(args, r.text(word))
	}
	for ; len(args) > 0; args, words = args[1:], words[1:] {
		if name, value, ok := strings.Cut(args[0], "="); ok && identifier.MatchString(name) { // after env
			r.walk(words[0])
			r.set(name, value)
		} else if !wrapper.MatchString(args[0]) {
			break
		}
	}
	if len(args) == 0 {
		return
	}
	program, use := path.Base(args[0]), Reads
	if strings.Contains(args[0], "/") && !path.IsAbs(args[0]) {
		r.Scripts = append(r.Scripts, Script{Path: args[0]})
		r.mention(words[0], Reads)
	}
	if program == args[0] && !slices.Contains(r.Programs, program) {
		r.Programs = append(r.Programs, program)
	}
	args, words = args[1:], words[1:]
	switch program {
	case "echo", "printf", "exit", "return", "set", "shift", "trap", "expr", "tr":
		return
	case "printenv":
		for _, name := range args {
			r.get(name)
		}
		return
	case "read", "getopts", "mapfile", "readarray", "unset":
		for _, name := range args {
			r.set(name, unknown)
		}
		return
	case "eval":
		r.readText(strings.Join(args, " "))
		return
	case "cd":
		r.Dirs = append(r.Dirs, args...)
		return
	case "mkdir", "rm", "rmdir", "touch":
		use = Writes
	case "ls", "du", "tree":
		use = Lists
	case "find":
		if end := slices.IndexFunc(args, isOption); end >= 0 {
			words = words[:end]
		}
		use = Lists
	case "tee":
		if use = Writes; slices.Contains(args, "-a") || slices.Contains(args, "--append") {
			use = Appends
		}
	case "source", ".":
		r.interpret("bash", args, nil)
	default:
		if slices.Contains(shells, program) || interpreter.MatchString(program) {
			r.interpret(program, args, redirects)
		} else if !slices.Contains(textOnly, program) {
			r.readCommands(args)
		}
	}
	if use == Lists && !slices.ContainsFunc(args[:len(words)], func(arg string) bool { return !isOption(arg) }) {
		r.addFile(Mention{Name: "*", Use: Lists})
	}
	for i, word := range words {
		switch {
		case isOption(args[i]) && !strings.Contains(args[i], "="):
			if len(args[i]) > 2 && args[i][1] != '-' && args[i][1] != 'o' && use == Reads { // as in -Iinclude
				r.addFile(Mention{Name: args[i][2:]})
			}
		case i > 0 && slices.Contains([]string{"-o", "--out", "--output"}, args[i-1]):
			r.mention(word, Writes)
		default:
			r.mention(word, use)
		}
	}
}

// readCommands reads the arguments that look like shell commands, as in flock lock -c 'ls data'.
func (r *shellReader) readCommands(args []string) {
	for _, arg := range args {
		if first, _, ok := strings.Cut(arg, " "); ok && isCommand(first) {
			r.readText(arg)
		}
	}
}

func isOption(arg string) bool { return strings.HasPrefix(arg, "-") }

// interpret finds the code that an interpreter runs: in an argument, in a file or on standard input.
func (r *shellReader) interpret(program string, args []string, redirects []*syntax.Redirect) {
	isShell, isAwk := slices.Contains(shells, program), strings.HasSuffix(program, "awk")
	read := func(code string) { r.readCode(program, code) }
	inline, withValue := "eE", []string{"-I", "-r"}
	switch {
	case isShell:
		read, inline, withValue = r.readText, "c", []string{"-o", "-eo", "-euo"}
	case isAwk:
		inline, withValue = "", []string{"-v", "-F"}
	case strings.HasPrefix(program, "py"):
		inline, withValue = "c", []string{"-W", "-X"}
	}
	isCode := isAwk && !slices.Contains(args, "-f")
	for i := 0; i < len(args) && args[i] != "-"; i++ {
		switch arg := args[i]; {
		case arg == "-m":
			return
		case slices.Contains(withValue, arg):
			i++
		case isOption(arg):
			isCode = isCode || shortOptions.MatchString(arg) && !strings.HasPrefix(arg, "-M") &&
				strings.ContainsAny(arg, inline)
		case isCode:
			read(arg)
			return
		default:
			r.Scripts = append(r.Scripts, Script{Path: arg, Interpreter: program})
			return
		}
	}
	for _, redirect := range redirects {
		if redirect.Hdoc != nil {
			read(r.text(redirect.Hdoc))
		} else if redirect.Op == syntax.RdrIn {
			r.Scripts = append(r.Scripts, Script{Path: r.text(redirect.Word), Interpreter: program})
		}
	}
}

// This section reads Python, R, Perl, awk and similar languages. It has no parser for them: it replaces each string
// with a number between « and », joins those that form a path, and looks at the call around each.

const (
	quoted = `"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'`
	// operand is a string, or a simple expression without one.
	operand = `(?:«\d+»|[\w.]+(?:\[[^\[\]«]*\]|\((?:[^()«]|\([^()«]*\))*\))?(?:\.\w+)*)`
)

var (
	token        = regexp.MustCompile(`(?s:""".*?"""|'''.*?''')|(?:\b[frb]{1,2})?(?:` + quoted + `)|\$#|#.*`)
	slashComment = regexp.MustCompile(`(?m)(?:^|\s)//.*`)
	envAccess    = regexp.MustCompile(`(?:\b(?:environ|ENVIRON|ENV|process\.env)\s*[\[{]|` +
		`\b(?:environ\.(?:get|pop|setdefault)|` +
		`getenv|ENV\.fetch)\s*\(|\bprocess\.env\.)\s*(?:["'](\w+)["']|\b([A-Z_][A-Z\d_]*)\b)\s*[\]}]?(\s*=[^=~])?|` +
		`["'](\w+)["']\s+(?:not\s+)?in\s+(?:os\.environ|environ|ENVIRON)\b`)
	mode       = regexp.MustCompile(`^(?:[rwax][bt+]{0,2}|<|>>?)$`)
	gap        = regexp.MustCompile(`[$#]?\{[^{}]*\}|%[\d.]*[sdfg]|\$\w+`)
	stringMark = regexp.MustCompile(`«(\d+)»`)
	assignment = regexp.MustCompile(`^\s*(?:(?:my|const|let|var) )?(\$?\w+)\s*(?:=|<-)\s*(«\d+»)\s*;?\s*$`)
	nameOrMark = regexp.MustCompile(`«\d+»|[.$]?\w+(?:\s*(?:=[^=«]?|<-))?`)
	pathCall   = regexp.MustCompile(`\b(?:(?:pathlib\.)?Path|(?:os\.)?path\.join|file\.path|joinpath)\(\s*(` +
		operand + `(?:\s*,\s*` + operand + `)*)\s*\)`)
	pathPair  = regexp.MustCompile(`(«\d+»)\s*([+/])\s*(` + operand + `)|(` + operand + `)\s*([+/])\s*(«\d+»)`)
	grouped   = regexp.MustCompile(`([^\w)\]»])\((«\d+»)\)`)
	operands  = regexp.MustCompile(operand)
	subscript = regexp.MustCompile(`[\w)\]»]\[$`)
	callee    = regexp.MustCompile(`[\w.]*$`)
	method    = regexp.MustCompile(`^\.(\w+)\(([^()]*)`)

	appendMode = regexp.MustCompile(`"(?:a[bt+]{0,2}|r[bt]?\+b?|>>)"|\bappend\s*=\s*T`)
	appendCall = regexp.MustCompile(`(?:appendFile\w*|FileHandler|basicConfig|sqlite3\.connect)$`)
	opens      = regexp.MustCompile(`(?:open|File)$`)
	writeMode  = regexp.MustCompile(`"(?:[wx][bt+]{0,2}|>)"`)
	writeCall  = regexp.MustCompile(`(?:^|\.)(?:to_\w+|\w*save\w*|(?:im|f)?write[\w.]*|dump|mkdir|makedirs|dir\.create|` +
		`remove|unlink|rmtree|png|pdf)$`)
	// beforePath matches the places where a single word may be a folder: as a first argument, or as in data_dir=.
	beforePath = regexp.MustCompile(`(?i)(?:\w\(|(?:dir|path|folder|root|default)\w*\s*=)$`)
	listCall   = regexp.MustCompile(`(?:^|\.)(?:[ir]?glob|listdir|scandir|walk|iterdir|list\.files|readdir\w*)$`)
)

// code is a program whose strings have been taken out.
type code struct {
	strings   []string
	variables map[string]string // the mark of the string that was assigned to each
}

// readCode notes the needs of code in another language than the shell's.
func (r *shellReader) readCode(program, text string) {
	if program == "node" {
		text = slashComment.ReplaceAllString(text, "")
	}
	text = token.ReplaceAllStringFunc(strings.NewReplacer("«", "", "»", "").Replace(text), func(t string) string {
		isLong := strings.HasPrefix(t, `"""`) || strings.HasPrefix(t, "'''")
		if t[0] == '#' || isLong {
			return " "
		}
		return t
	})
	for _, m := range envAccess.FindAllStringSubmatch(text, -1) {
		if name := m[1] + m[2] + m[4]; m[3] != "" {
			r.set(name, unknown)
		} else {
			r.get(name)
		}
	}
	c := &code{variables: map[string]string{}}
	var lines strings.Builder
	for line := range strings.Lines(text) {
		if len(line) > 2*maxName { // data, or generated code
			continue
		}
		line = c.join(c.substitute(stringToken.ReplaceAllStringFunc(line, c.takeString)))
		if m := assignment.FindStringSubmatch(line); m != nil {
			c.variables[m[1]] = m[2]
		} else {
			lines.WriteString(line)
		}
	}
	c.mentions(&r.Needs, c.substitute(lines.String())) // functions may use variables that are set below them
}

var stringToken = regexp.MustCompile(`(?:\b[frb]{1,2})?(?:` + quoted + `)`)

// takeString returns the mark for a string in quotes. Modes such as "w" stay.
func (c *code) takeString(t string) string {
	text := t[strings.IndexAny(t, `"'`)+1 : len(t)-1]
	if mode.MatchString(text) {
		return `"` + text + `"`
	}
	mark := c.mark(gap.ReplaceAllStringFunc(strings.TrimLeft(text, "<> "), func(g string) string {
		return c.text(c.variables[strings.Trim(g, "{}")])
	}))
	if strings.HasPrefix(text, ">>") { // Perl
		mark += `, ">>"`
	}
	return mark
}

func (c *code) mark(text string) string {
	if len(text) > maxName {
		text = unknown
	}
	c.strings = append(c.strings, text)
	return "«" + strconv.Itoa(len(c.strings)-1) + "»"
}

// text returns the string of a mark, or a gap for anything else.
func (c *code) text(mark string) string {
	if i, err := strconv.Atoi(strings.Trim(mark, "«»")); err == nil && strings.HasPrefix(mark, "«") {
		return c.strings[i]
	}
	return unknown
}

func (c *code) substitute(text string) string {
	return nameOrMark.ReplaceAllStringFunc(text, func(name string) string {
		if mark, ok := c.variables[name]; ok {
			return mark
		}
		return name
	})
}

// join replaces expressions such as Path("a") / name + ".csv" with one string.
func (c *code) join(line string) string {
	for before := ""; line != before && strings.Contains(line, "«"); {
		before = line
		line = pathCall.ReplaceAllStringFunc(grouped.ReplaceAllString(line, "$1$2"), func(call string) string {
			parts := operands.FindAllString(pathCall.FindStringSubmatch(call)[1], -1)
			for i, part := range parts {
				parts[i] = c.text(part)
			}
			return c.mark(strings.Join(parts, "/"))
		})
		line = pathPair.ReplaceAllStringFunc(line, func(pair string) string {
			m := pathPair.FindStringSubmatch(pair)
			return c.mark(c.text(m[1]+m[4]) + strings.Trim(m[2]+m[5], "+") + c.text(m[3]+m[6]))
		})
	}
	return line
}

func (c *code) mentions(n *Needs, text string) {
	appends := map[int]bool{} // the calls that append to a string, by where their arguments start
	for _, at := range stringMark.FindAllStringIndex(text, -1) {
		m := Mention{Name: c.text(text[at[0]:at[1]]), InCode: true}
		function, args, start := callAround(text, at[0])
		if call := method.FindStringSubmatch(text[at[1]:]); call != nil && call[1] != "format" {
			function, args, start = call[1], call[2], at[1]+len(call[1])+2
			if pattern := c.text(args); strings.HasSuffix(function, "glob") && pattern != unknown {
				m.Name += map[bool]string{false: "/", true: "/**/"}[function == "rglob"] + pattern
			}
		} else if strings.HasPrefix(function, ".") && listCall.MatchString(function) {
			continue // a pattern for another folder
		}
		switch before := strings.TrimRight(text[:at[0]], " "); {
		case strings.HasSuffix(before, ">>"): // awk
			m.Use = Appends
		case function == "print" || subscript.MatchString(before[max(0, len(before)-3):]):
			continue
		case writeMode.MatchString(args):
			m.Use = Writes
		case isAppend(function, args):
			if m.Use = Appends; !isTarget(before) {
				continue
			}
			appends[start] = true
		case writeCall.MatchString(function):
			m.Use = Writes
		case listCall.MatchString(function):
			m.Use = Lists
		case identifier.MatchString(m.Name) && !beforePath.MatchString(before[max(0, len(before)-40):]),
			strings.HasSuffix(function, ".get") && identifier.MatchString(m.Name):
			m.Use = Labels
		}
		n.addFile(m)
	}
	for _, at := range appendMode.FindAllStringIndex(text, -1) {
		if function, args, start := callAround(text, at[0]); !appends[start] && isAppend(function, args) {
			n.addFile(Mention{Name: unknown, Use: Appends, InCode: true})
		}
	}
}

func isAppend(function, args string) bool {
	return appendCall.MatchString(function) || appendMode.MatchString(args) &&
		(opens.MatchString(function) || strings.Contains(args, "mode") || strings.Contains(args, "append"))
}

// isTarget reports whether the argument after a text may be a file, unlike that of encoding=.
func isTarget(before string) bool {
	option, isNamed := strings.CutSuffix(before, "=")
	option = callee.FindString(strings.TrimSpace(option[max(0, len(option)-40):]))
	return !isNamed || strings.Contains(option, "file") || strings.Contains(option, "path")
}

// callAround returns the innermost call that contains a position, and where its arguments start.
func callAround(text string, at int) (function, args string, start int) {
	const reach = 300 // bytes
	depth := 0
	for start = at; start > max(0, at-reach) && (depth > 0 || text[start-1] != '('); start-- {
		depth += nesting(text[start-1], ')', '(')
	}
	if start == 0 || text[start-1] != '(' {
		return "", "", -1
	}
	end := at
	for depth = 0; end < min(len(text), at+reach) && (depth > 0 || text[end] != ')'); end++ {
		depth += nesting(text[end], '(', ')')
	}
	return callee.FindString(text[max(0, start-60) : start-1]), text[start:end], start
}

func nesting(c, in, out byte) int {
	switch c {
	case in:
		return 1
	case out:
		return -1
	}
	return 0
}
