package wasm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"pytasks/taskpacks"
)

// wazero allocates whatever a module declares before it reads it, so a file of 20 bytes can ask for all memory. These
// limits are those of browsers, apart from the last.
const (
	maxItems     = 1_000_000 // of any list, such as the functions
	maxBody      = 7_654_321 // bytes of a function
	maxLocals    = 50_000    // of a function
	maxAllLocals = 10_000_000
)

// CheckLimits returns an error if a module of a pack declares more than it has, or than is allowed. Open does not
// check that, so that installed packs always load.
func CheckLimits(dir string, m *taskpacks.Manifest) error {
	checked := map[string]bool{}
	for _, task := range m.Tasks {
		if checked[task.Module] {
			continue
		}
		checked[task.Module] = true
		if module, err := readModule(dir, task.Module); err == nil { // otherwise, Open reports it
			if err := checkSizes(module); err != nil {
				return fmt.Errorf("%s is not a valid module: %w", task.Module, err)
			}
		}
	}
	return nil
}

// scanner reads the sizes in a module. After an error, it finds only zeros.
type scanner struct {
	rest   []byte
	locals int
	err    error
}

func checkSizes(module []byte) error {
	if len(module) < preamble || string(module[:4]) != "\x00asm" {
		return nil // the compiler says what is wrong
	}
	s := &scanner{rest: module[preamble:]}
	for len(s.rest) > 0 {
		id := s.number()
		s.sized(maxModule, func() { s.section(id) })
	}
	return s.err
}

func (s *scanner) require(ok bool, problem string) {
	if !ok && s.err == nil {
		s.err = errors.New(problem)
	}
	if s.err != nil {
		s.rest = nil
	}
}

func (s *scanner) number() uint64 {
	v, n := binary.Uvarint(s.rest)
	s.rest = s.rest[max(n, 0):]
	s.require(n > 0, "it ends in the middle of a section")
	return v
}

// count reads how many items or bytes follow.
func (s *scanner) count(limit uint64) int {
	n := s.number()
	if s.require(n <= uint64(len(s.rest)), "it declares more than it contains"); n > limit {
		s.require(false, fmt.Sprintf("a list or a function has the size %d, but the limit is %d", n, limit))
	}
	return int(min(n, uint64(len(s.rest))))
}

func (s *scanner) list(item func()) {
	for n := s.count(maxItems); n > 0 && s.err == nil; n-- {
		item()
	}
}

// sized reads a size, and lets read look at that many bytes.
func (s *scanner) sized(limit uint64, read func()) {
	n := s.count(limit)
	after := s.rest[n:]
	s.rest = s.rest[:n]
	read()
	s.rest = after
	s.require(true, "")
}

func (s *scanner) skip()  { s.number() }
func (s *scanner) bytes() { s.sized(maxModule, func() {}) }
func (s *scanner) named() { s.skip(); s.bytes() }

func (s *scanner) valueType() {
	t := s.number()
	s.require(t >= 0x7b && t <= 0x7f || t == funcRef || t == externRef, "it has a type that WebAssembly 2.0 lacks")
}

// expression reads a constant address or reference.
func (s *scanner) expression() {
	if len(s.rest) > 0 {
		s.rest = s.rest[1:] // each instruction that is allowed has one number
	}
	s.skip()
	s.require(s.number() == constantEnd, "it has a constant that WebAssembly 2.0 lacks")
}

// section reads as much of a section as has sizes in it. See https://webassembly.github.io/spec/core/binary.
func (s *scanner) section(id uint64) {
	const custom, types, imports, exports, start, elements, code = 0, 1, 2, 7, 8, 9, 10
	switch id {
	case custom:
		isNames := false
		s.sized(maxModule, func() { isNames = string(s.rest) == "name" })
		for isNames && len(s.rest) > 0 {
			s.names()
		}
	case types:
		s.list(func() {
			s.require(s.number() == 0x60, "it has a type that WebAssembly 2.0 lacks")
			s.list(s.valueType)
			s.list(s.valueType)
		})
	case imports:
		s.list(func() {
			s.bytes()
			s.bytes()
			s.require(s.number() == 0, "it imports something other than the functions of WASI")
			s.skip()
		})
	case exports:
		s.list(func() { s.bytes(); s.skip(); s.skip() })
	case elements:
		s.list(s.element)
	case code:
		s.list(func() { s.sized(maxBody, s.function) })
	case dataSection:
		s.list(func() { s.target(s.number()); s.bytes() })
	case start, dataCountSection:
	default:
		s.require(id < dataCountSection, "it has a section that WebAssembly 2.0 lacks")
		s.count(maxItems)
	}
}

func (s *scanner) names() {
	readers := []func(){s.bytes, func() { s.list(s.named) }, func() { s.list(func() { s.skip(); s.list(s.named) }) }}
	id := s.number()
	s.sized(maxModule, func() {
		if id < uint64(len(readers)) { // of the module, its functions and their locals
			readers[id]()
			s.require(len(s.rest) == 0, "its names have the wrong size")
		}
	})
}

// target reads where a segment with these flags is copied to.
func (s *scanner) target(flags uint64) {
	if flags&3 == 2 {
		s.skip()
	}
	if flags&1 == 0 {
		s.expression()
	}
}

func (s *scanner) element() {
	flags := s.number()
	if s.target(flags); flags&3 != 0 {
		kind := s.number()
		s.require(kind == 0 || kind == funcRef || kind == externRef, "it has a type that WebAssembly 2.0 lacks")
	}
	if flags&4 == 0 {
		s.list(s.skip)
	} else {
		s.list(s.expression)
	}
}

func (s *scanner) function() {
	before := s.locals
	s.list(func() { s.locals += int(min(s.number(), maxLocals+1)); s.valueType() })
	if s.locals-before > maxLocals || s.locals > maxAllLocals {
		s.require(false, fmt.Sprintf("the limit is %d locals in a function, and %d in all", maxLocals, maxAllLocals))
	}
}
