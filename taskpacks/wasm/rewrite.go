package wasm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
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

// This section changes modules before they are compiled: it limits their tables and joins data
// segments.

// These constants are from https://webassembly.github.io/spec/core/binary/modules.html.
const (
	preamble         = 8 // bytes before the first section
	tableSection     = 4
	dataSection      = 11
	dataCountSection = 12
)

// sectionAt is the position of a section in a module: the section starts at begin, and its content
// is from:end.
type sectionAt struct{ begin, from, end int }

// findSection finds the first section with this id. If module is not valid, the result may be
// wrong. That is fine, because the compiler reports better errors.
func findSection(module []byte, id byte) (at sectionAt, found bool) {
	for begin := preamble; begin < len(module); {
		size, n := binary.Uvarint(module[begin+1:])
		from := begin + 1 + n
		if n <= 0 || size > uint64(len(module)-from) {
			break
		}
		end := from + int(size)
		if module[begin] == id {
			return sectionAt{begin, from, end}, true
		}
		begin = end
	}
	return sectionAt{}, false
}

func (at sectionAt) content(module []byte) []byte { return module[at.from:at.end] }

// replace returns the module with new content for this section.
func (at sectionAt) replace(module, content []byte) []byte {
	whole := make([]byte, 0, len(module)+len(content))
	whole = append(whole, module[:at.begin+1]...)
	whole = binary.AppendUvarint(whole, uint64(len(content)))
	whole = append(whole, content...)
	return append(whole, module[at.end:]...)
}

// maxTable limits the elements in all tables of a module together. Tables use 8 bytes of the node's
// own memory for each element, so a module without this limit could use all of it.
const maxTable = 1 << 20

const (
	funcRef   = 0x70
	externRef = 0x6f
)

// limitTables returns the module with a maximum size for each of its tables.
func limitTables(module []byte) ([]byte, error) {
	at, found := findSection(module, tableSection)
	if !found {
		return module, nil
	}
	tables, err := limitTableSection(at.content(module))
	if err != nil {
		return nil, err
	}
	return at.replace(module, tables), nil
}

// limitTableSection returns the content of a table section with all maximum sizes set.
func limitTableSection(section []byte) ([]byte, error) {
	count, section := readUvarint(section)
	if count == 0 || count > maxTable {
		return nil, fmt.Errorf("its table section has %d tables: use 1 to %d", count, maxTable)
	}
	share := maxTable / count // the limit for each table
	out := binary.AppendUvarint(nil, count)
	for range count {
		if len(section) < 2 || section[0] != funcRef && section[0] != externRef || section[1] > 1 {
			return nil, errors.New("it has an unsupported table: use funcref or externref, without an initial value")
		}
		kind, hasMax, minimum, maximum := section[0], section[1] == 1, uint64(0), share
		minimum, section = readUvarint(section[2:])
		if hasMax {
			maximum, section = readUvarint(section)
		}
		if minimum > share {
			return nil, fmt.Errorf("it has a table of %d elements, but the limit is %d", minimum, share)
		}
		out = append(out, kind, 1)
		out = binary.AppendUvarint(out, minimum)
		out = binary.AppendUvarint(out, min(maximum, share))
	}
	return out, nil
}

// readUvarint reads an unsigned number and returns it with the rest of the bytes. It returns 0 if
// there is no number.
func readUvarint(from []byte) (v uint64, rest []byte) {
	v, n := binary.Uvarint(from)
	return v, from[max(0, n):]
}

// maxGap is the largest gap between two data segments that joinData fills with zeros, in bytes.
const maxGap = 64

// These bytes mark a data segment with a constant address.
const (
	plainSegment = 0
	constant     = 0x41 // i32.const
	constantEnd  = 0x0b
)

// segment is data that a module's memory contains from the start, at addr.
type segment struct {
	addr uint32
	data []byte
}

// joinData returns the module with fewer data segments: it joins those that are close to each
// other. Go's linker creates tens of thousands to save a few zeros between them, and copying them
// one by one would take half the time of a call.
//
// The memory does not change, because it is new for each call and starts with zeros. joinData does
// not change modules with overlapping segments, or whose code copies segments itself.
func joinData(module []byte) []byte {
	at, found := findSection(module, dataSection)
	if _, counted := findSection(module, dataCountSection); !found || counted {
		return module
	}
	content := at.content(module)
	segments, ok := readSegments(content)
	if ok {
		segments, ok = joinSegments(segments, len(content))
	}
	if !ok {
		return module
	}
	return at.replace(module, writeSegments(segments))
}

// readSegments parses a data section. It returns false if the section contains any other kind of
// segment.
func readSegments(content []byte) (all []segment, ok bool) {
	count, content := readUvarint(content)
	for range count {
		if len(content) < 2 || content[0] != plainSegment || content[1] != constant {
			return nil, false
		}
		addr, n := readInt32(content[2:])
		content = content[2+n:]
		if n == 0 || len(content) == 0 || content[0] != constantEnd {
			return nil, false
		}
		size, n := binary.Uvarint(content[1:])
		if n <= 0 || size > uint64(len(content)-1-n) {
			return nil, false
		}
		content = content[1+n:]
		all = append(all, segment{uint32(addr), content[:size]})
		content = content[size:]
	}
	return all, len(content) == 0
}

// joinSegments sorts the segments and joins neighbours. It returns false if two overlap. spare
// limits the zeros that it adds.
func joinSegments(all []segment, spare int) (out []segment, ok bool) {
	slices.SortStableFunc(all, func(a, b segment) int { return cmp.Compare(a.addr, b.addr) })
	end := uint64(0)
	for _, s := range all {
		if uint64(s.addr) < end {
			return nil, false
		}
		gap := uint64(s.addr) - end
		if last := len(out) - 1; last >= 0 && gap <= uint64(min(maxGap, spare)) {
			spare -= int(gap)
			out[last].data = append(append(out[last].data, make([]byte, gap)...), s.data...)
		} else {
			out = append(out, segment{s.addr, slices.Clip(s.data)}) // clipped, so that append cannot overwrite the module
		}
		end = uint64(s.addr) + uint64(len(s.data))
	}
	return out, true
}

func writeSegments(all []segment) []byte {
	out := binary.AppendUvarint(nil, uint64(len(all)))
	for _, s := range all {
		out = appendInt32(append(out, plainSegment, constant), int32(s.addr))
		out = binary.AppendUvarint(append(out, constantEnd), uint64(len(s.data)))
		out = append(out, s.data...)
	}
	return out
}

// readInt32 reads a signed number, and returns it with its length in bytes. The length is 0 if
// there is no number.
func readInt32(from []byte) (v int32, n int) {
	for i, b := range from[:min(5, len(from))] {
		v |= int32(b&0x7f) << (7 * i)
		if b&0x80 == 0 {
			if b&0x40 != 0 && i < 4 {
				v |= -1 << (7 * (i + 1))
			}
			return v, i + 1
		}
	}
	return 0, 0
}

func appendInt32(b []byte, v int32) []byte {
	for v < -0x40 || v > 0x3f {
		b = append(b, byte(v&0x7f)|0x80)
		v >>= 7
	}
	return append(b, byte(v&0x7f))
}
