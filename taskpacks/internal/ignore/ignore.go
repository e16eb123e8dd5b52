// Package ignore matches paths against the patterns of a .gitignore or a .pytasksignore.
//
// The patterns of a file form a tree in which equal beginnings are shared. A path walks down all branches that fit it
// at once, so it never meets the patterns that begin differently.
package ignore

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"

	"pytasks/taskpacks/textfile"
)

const (
	// MaxSize limits all files of a Budget together, in bytes.
	MaxSize = 4 << 20
	// maxSteps limits how often a character meets a branch. The first freeSteps of each walk do not count. They are
	// enough for ordinary patterns, however many files there are.
	maxSteps, freeSteps = 10_000_000, 300
)

// Budget counts what the lists of one folder have used. The zero value is ready.
type Budget struct {
	size, steps, free int
	isSpent           bool
}

// Err returns an error if matching has taken too many steps. The answers of Match are then wrong.
func (b *Budget) Err() error {
	if b.isSpent {
		return fmt.Errorf("%w; use fewer patterns with several wildcards",
			textfile.Limitf("matching the ignore patterns takes more than %d steps", maxSteps))
	}
	return nil
}

// The parts of a pattern are characters, which stand for themselves, and these.
const (
	star       rune = -1 - iota // any characters but /
	folders                     // **/
	firstClass                  // this and lower numbers are the indexes of List.classes
)

// The roots of the tree.
const (
	byName = iota // for patterns without a /, which match at any depth
	byPath
)

// node is the beginning of some patterns.
type node struct {
	part           rune  // the last one
	class, sibling int32 // its first child that is a class, and the next one of its parent
	star, folders  int32 // these children
	last           [2]int32
	step           int32 // when it was last added to the active nodes
}

type edge struct {
	from int32
	part rune
}

// List has the patterns of a file. It is not safe for concurrent use.
type List struct {
	budget  *Budget
	isGit   bool
	nodes   []node
	edges   map[edge]int32
	classes []class
	classOf map[string]rune
	keeps   []bool // for each pattern from 1, whether it begins with !

	step         int32
	active, next []int32
}

// Git reads a .gitignore. Like git, it skips patterns that are not valid, and takes each byte for a character.
func (b *Budget) Git(data []byte) (*List, error) { return b.parse(textfile.DecodeASCII(data), true) }

// Own reads a .pytasksignore. It refuses patterns that are not valid, and allows indentation and a leading "./".
func (b *Budget) Own(data []byte) (*List, error) {
	text, err := textfile.Decode(data)
	if err != nil {
		return nil, err
	}
	return b.parse(text, false)
}

func (b *Budget) parse(data []byte, isGit bool) (*List, error) {
	if b.size += len(data); b.size > MaxSize {
		return nil, textfile.Limitf("the ignore files together have more than %d MiB", MaxSize>>20)
	}
	l := &List{
		budget: b, isGit: isGit, nodes: make([]node, 2), edges: map[edge]int32{}, classOf: map[string]rune{},
		keeps: []bool{false},
	}
	text, number := string(data), 0
	if !strings.Contains(text, "\n") {
		text = strings.ReplaceAll(text, "\r", "\n")
	}
	for line := range strings.SplitSeq(text, "\n") {
		number++
		line = strings.TrimSuffix(line, "\r")
		pattern := strings.TrimRight(line, " ")
		if !isGit {
			pattern = strings.TrimSpace(line)
		}
		if escapes := len(pattern) - len(strings.TrimRight(pattern, `\`)); escapes%2 == 1 && strings.HasSuffix(line, " ") {
			pattern += " "
		}
		if pattern != "" && pattern[0] != '#' && !l.add(pattern) && !isGit {
			return nil, fmt.Errorf("line %d: %.200q is not a pattern such as .env, *.log or /data/", number, pattern)
		}
	}
	return l, nil
}

// add reports whether a pattern is valid.
func (l *List) add(pattern string) bool {
	pattern, keep := strings.CutPrefix(pattern, "!")
	pattern, onlyFolders := strings.CutSuffix(pattern, "/")
	at := int32(byName)
	if strings.Contains(pattern, "/") {
		at = byPath
	}
	if !l.isGit {
		pattern = strings.TrimPrefix(pattern, "./")
	}
	for rest, isStart := strings.TrimPrefix(pattern, "/"), true; rest != ""; {
		part, size := l.char(rest)
		switch after := strings.TrimLeft(rest, "*"); {
		case isStart && len(rest)-len(after) > 1 && after == "":
			at, part, size = l.child(at, folders), star, len(rest)
		case isStart && len(rest)-len(after) > 1 && after[0] == '/':
			part, size = folders, len(rest)-len(after)+1
		case part == '*':
			part, size = star, len(rest)-len(after)
		case part == '?' || part == '[':
			part, size = l.class(rest)
		case part == '\\':
			part, size = l.escaped(rest)
		}
		if size == 0 {
			return false
		}
		at, rest, isStart = l.child(at, part), rest[size:], part == '/' || part == folders
	}
	last := &l.nodes[at].last // the last pattern that ends here: for files, and for folders
	if last[1] = int32(len(l.keeps)); !onlyFolders {
		last[0] = last[1]
	}
	l.keeps = append(l.keeps, keep)
	return true
}

// char returns the first character of a text, and its size, which is 0 if there is none.
func (l *List) char(text string) (rune, int) {
	if l.isGit && text != "" {
		return rune(text[0]), 1
	}
	return utf8.DecodeRuneInString(text)
}

// escaped is like char, but skips a backslash.
func (l *List) escaped(text string) (rune, int) {
	if len(text) > 1 && text[0] == '\\' {
		c, size := l.char(text[1:])
		return c, size + 1
	}
	return l.char(strings.TrimPrefix(text, `\`))
}

// child returns the child of a node, which it adds if necessary.
func (l *List) child(parent int32, part rune) int32 {
	if part == folders && l.nodes[parent].part == folders {
		return parent
	}
	if known, ok := l.edges[edge{parent, part}]; ok {
		return known
	}
	id, n := int32(len(l.nodes)), node{part: part}
	switch p := &l.nodes[parent]; {
	case part == star:
		p.star = id
	case part == folders:
		p.folders = id
	case part <= firstClass:
		n.sibling, p.class = p.class, id
	}
	l.nodes, l.edges[edge{parent, part}] = append(l.nodes, n), id
	return id
}

// class is ? or a list of characters in brackets.
type class struct {
	ranges  [][2]rune
	negated bool
}

var (
	namedClass  = regexp.MustCompile(`^\[:([^\]]{0,20}):\]`)
	namedRanges = map[string]string{
		"alnum": "09AZaz", "alpha": "AZaz", "blank": "  \t\t", "cntrl": "\x00\x1f\x7f\x7f", "digit": "09", "graph": "!~",
		"lower": "az", "print": " ~", "punct": "!/:@[`{~", "space": "  \t\n\r\r", "upper": "AZ", "xdigit": "09AFaf",
	}
)

// class reads the class at the start of a text. The size is 0 if it is not valid.
func (l *List) class(text string) (part rune, size int) {
	c, rest := class{negated: true}, text[1:]
	if text[0] == '[' {
		if c.negated = strings.HasPrefix(rest, "!") || strings.HasPrefix(rest, "^"); c.negated {
			rest = rest[1:]
		}
		for c.ranges == nil || !strings.HasPrefix(rest, "]") {
			if m := namedClass.FindStringSubmatch(rest); m != nil {
				pairs := namedRanges[m[1]]
				if pairs == "" {
					return 0, 0
				}
				for rest = rest[len(m[0]):]; pairs != ""; pairs = pairs[2:] {
					c.ranges = append(c.ranges, [2]rune{rune(pairs[0]), rune(pairs[1])})
				}
				continue
			}
			first, n := l.escaped(rest)
			last := first
			if rest = rest[n:]; len(rest) > 1 && rest[0] == '-' && rest[1] != ']' {
				last, n = l.escaped(rest[1:])
				rest = rest[1+n:]
			}
			if n == 0 || last < first && !l.isGit {
				return 0, 0
			}
			c.ranges = append(c.ranges, [2]rune{first, max(first, last)})
		}
		rest = rest[1:]
	}
	text = text[:len(text)-len(rest)]
	if l.classOf[text] == 0 {
		l.classOf[text], l.classes = firstClass-rune(len(l.classes)), append(l.classes, c)
	}
	return l.classOf[text], len(text)
}

func (c *class) has(char rune) bool {
	for _, r := range c.ranges {
		if r[0] <= char && char <= r[1] {
			return !c.negated
		}
	}
	return c.negated
}

// Match returns what the last matching pattern says about a path, which is relative to the folder of the file. ok is
// false if none matches, or l is nil. The caller must check Budget.Err before it relies on the answers.
func (l *List) Match(path string, isDir bool) (ignored, ok bool) {
	if l == nil {
		return false, false
	}
	last := max(l.walk(byName, path[strings.LastIndexByte(path, '/')+1:], isDir), l.walk(byPath, path, isDir))
	return last > 0 && !l.keeps[last], last > 0
}

// walk returns the number of the last pattern below a root that matches a text, or 0.
func (l *List) walk(root int32, text string, isDir bool) (last int32) {
	l.step, l.next = l.step+1, l.next[:0]
	l.enter(root, true)
	before := l.budget.steps
	for isStart := true; text != "" && len(l.next) > 0; {
		if l.budget.steps-l.budget.free > maxSteps {
			l.budget.isSpent = true
			return 0
		}
		char, size := l.char(text)
		l.step, l.active, l.next = l.step+1, l.next, l.active[:0]
		for _, id := range l.active {
			l.advance(id, char, isStart)
		}
		text, isStart = text[size:], char == '/'
	}
	l.budget.free += min(freeSteps, l.budget.steps-before)
	for _, id := range l.next {
		if n := &l.nodes[id]; n.part != folders && isDir {
			last = max(last, n.last[1])
		} else if n.part != folders {
			last = max(last, n.last[0])
		}
	}
	return last
}

// advance enters the nodes to which a character leads from a node. isStart says whether it begins a name.
func (l *List) advance(id int32, char rune, isStart bool) {
	n := &l.nodes[id]
	l.budget.steps++
	if n.part == folders || n.part == star && char != '/' {
		l.enter(id, char == '/')
	}
	if n.part == folders && !isStart {
		return
	}
	if child, ok := l.edges[edge{id, char}]; ok {
		l.enter(child, true)
	}
	for child := n.class; child != 0 && char != '/'; child = l.nodes[child].sibling {
		c := &l.classes[firstClass-l.nodes[child].part]
		if l.budget.steps += 1 + len(c.ranges)/16; c.has(char) {
			l.enter(child, true)
		}
	}
}

// enter makes a node active. With wildcards, its children that can match nothing become active too.
func (l *List) enter(id int32, wildcards bool) {
	n := &l.nodes[id]
	if n.step != l.step {
		n.step, l.next = l.step, append(l.next, id)
	}
	for _, child := range [...]int32{n.star, n.folders} {
		if child != 0 && wildcards {
			l.enter(child, true)
		}
	}
}
