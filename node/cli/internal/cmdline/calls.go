package cmdline

import (
	"path"
	"slices"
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
