package wasm

import (
	"fmt"
	"strings"

	"pytasks/taskpacks"
)

// wazero allocates whatever a module declares before it reads it, so a file of 20 bytes can ask for all memory.
const maxItems, maxLocals = 1_000_000, 10_000_000 // of any list, and of all functions together

// CheckLimits returns an error if a module of a pack declares more than it has, or than is allowed.
func CheckLimits(dir string, m *taskpacks.Manifest) error {
	checked := map[string]bool{}
	for _, task := range m.Tasks {
		if checked[task.Module] {
			continue
		}
		checked[task.Module] = true
		module, _ := readModule(dir, task.Module) // Open reports errors
		s := &scanner{rest: module[min(preamble, len(module)):]}
		if !s.read("*S") {
			return fmt.Errorf("%s is not a valid module of WebAssembly 2.0 for WASI, or has more than %d items in a list "+
				"or %d locals", task.Module, maxItems, maxLocals)
		}
	}
	return nil
}

// forms describe a module as far as it has sizes; see https://webassembly.github.io/spec/core/binary. A capital letter
// reads a number, which chooses one of its forms. Higher numbers choose the last. scanner.read has the other letters.
var forms = map[byte][]string{
	'S': {"<c", "<[fvv", "<[bb0n", "<[", "<[", "<[", "<[", "<[bnn", "b", "<[E", "<[<[lt", "<[D", "b", "!"}, // sections
	'E': {"x[n", "t[n", "nxt[n", "t[n", "x[x", "t[x", "nxt[x", "t[x", "!"},                                 // elements
	'D': {"xb", "b", "nxb", "!"},                                                                           // data
	'N': {"=b", "=[nb", "=[n[nb", "b"},                                                                     // names
}

type scanner struct {
	rest   []byte
	locals uint64
}

// read reports whether the next bytes have a form. Signs apply to the rest of the form: * repeats it to the end, [ as
// often as a number says, and < or = reads it from at most or exactly that many bytes.
func (s *scanner) read(form string) (ok bool) {
	if form == "" {
		return true
	}
	letter, more := form[0], form[1:]
	switch letter {
	case '*':
		for ok = true; ok && len(s.rest) > 0; {
			ok = s.read(more)
		}
		return ok
	case 'v': // a list of types
		return s.read("[t") && s.read(more)
	case 'x': // a constant: an instruction of one byte, its number, and the end
		s.rest = s.rest[min(1, len(s.rest)):]
		return s.read("ne") && s.read(more)
	}
	n, rest := readUvarint(s.rest)
	ok, s.rest = len(rest) < len(s.rest), rest
	switch fits := n <= uint64(len(rest)); {
	case !ok || !fits && strings.IndexByte("[<=bc", letter) >= 0:
		return false
	case letter == '[':
		for ok = n <= maxItems; ok && n > 0; n-- {
			ok = s.read(more)
		}
		return ok
	case letter == '<' || letter == '=':
		s.rest = rest[:n]
		ok = s.read(more) && (letter == '<' || len(s.rest) == 0)
		s.rest = rest[n:]
		return ok
	case letter == 'b' || letter == 'c': // bytes, and the name of a custom section
		s.rest = rest[n:]
		ok = letter == 'b' || string(rest[:n]) != "name" || s.read("*N")
	case letter == 'l':
		s.locals += min(n, maxLocals+1)
		ok = s.locals <= maxLocals
	case forms[letter] != nil:
		ok = s.read(forms[letter][min(n, uint64(len(forms[letter])-1))])
	default: // any number, the end, a type, a function's type, or the kind of an imported function
		ok = letter == 'n' || letter == 'e' && n == constantEnd ||
			letter == 't' && (n == 0 || n >= externRef && n <= 0x7f) || letter == 'f' && n == 0x60 || letter == '0' && n == 0
	}
	return ok && s.read(more)
}
