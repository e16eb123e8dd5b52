package manual

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// Block is a block of commands, or a file, in a page.
type Block struct {
	Line int    // in the page, from 1
	Text string // without indentation; ends with a newline
	File string // the name of the file; empty for commands

	Output      string // what the page shows as the output of the commands; may be empty
	Hidden      bool   // readers do not see it
	StartsNodes bool   // the nodes that it starts must really run
	NotRun      string // why no test runs it
	RunBy       string // the test that runs it instead of TestPages
}

// Runs reports whether TestPages runs the commands of the block, or writes its file.
func (b Block) Runs() bool { return b.NotRun == "" && b.RunBy == "" }

// Commands returns the lines of the block that are not empty. It joins those that end with a backslash
// with the next one.
func (b Block) Commands() []string {
	return strings.FieldsFunc(continuation.ReplaceAllString(b.Text, " "), func(r rune) bool { return r == '\n' })
}

var (
	continuation = regexp.MustCompile(` *\\\n *`)
	markLine     = regexp.MustCompile(`^<!-- (.*) -->$`)
	fenceLine    = regexp.MustCompile("^( *)```(.*)$")
	listItem     = regexp.MustCompile(`^([-*]|\d+\.) `)
	namesFile    = regexp.MustCompile("(?s)(?:^|\n)`([\\w./-]*[./][\\w-]+|Makefile|Dockerfile)`.*:$")
	knownCommand = regexp.MustCompile(
		`^(\$ |\./|(pytasks|curl|pip|python3?|go|make|docker|kubectl|sudo|systemctl|export|cd) [^ ])`)
)

// parser is the state of Parse.
type parser struct {
	blocks    []Block
	problems  []error
	next      Block  // the marks for the next block
	section   Block  // the marks for all blocks up to the next heading
	paragraph string // the prose since the last block or empty line
	atHeading bool   // only marks have followed the last heading
	inList    bool
}

// Parse returns the commands and files of a page. The error lists everything that breaks the rules in
// the package's documentation.
func Parse(page string) ([]Block, error) {
	var p parser
	lines := strings.Split(page, "\n")
	for i := 0; i < len(lines); i++ {
		line, number := lines[i], i+1
		afterGap := i == 0 || lines[i-1] == "" || markLine.MatchString(lines[i-1])
		mark, fence := markLine.FindStringSubmatch(line), fenceLine.FindStringSubmatch(line)
		switch {
		case line == "":
			continue
		case mark != nil:
			p.mark(number, mark[1])
			continue
		case fence != nil:
			text := ""
			for i++; i < len(lines) && lines[i] != fence[1]+"```"; i++ {
				text += strings.TrimPrefix(lines[i], fence[1]) + "\n"
			}
			if i == len(lines) {
				p.problem(number, "the fence does not end")
			}
			p.fence(number, fence[2], text)
		case strings.HasPrefix(line, "    ") && afterGap:
			text := ""
			for ; i < len(lines) && (lines[i] == "" || strings.HasPrefix(lines[i], "    ")); i++ {
				text += strings.TrimPrefix(lines[i], "    ") + "\n"
			}
			i--
			if p.inList {
				p.problem(number, "an indented block after a list item is shown as prose; use an sh fence")
			}
			p.add(number, strings.TrimRight(text, "\n")+"\n")
		case strings.HasPrefix(line, "#"):
			p.endMarks(number)
			p.section, p.paragraph, p.atHeading, p.inList = Block{}, "", true, false
			continue
		case afterGap:
			p.paragraph, p.inList = line, listItem.MatchString(line) || p.inList && line[0] == ' '
		default:
			p.paragraph += "\n" + line
		}
		p.atHeading = false
	}
	p.endMarks(len(lines))
	return p.blocks, errors.Join(p.problems...)
}

func (p *parser) problem(line int, text string) {
	p.problems = append(p.problems, fmt.Errorf("line %d: %s", line, text))
}

func (p *parser) mark(line int, text string) {
	scope := &p.next
	if p.atHeading {
		scope = &p.section
	}
	if reason, ok := strings.CutPrefix(text, "not run: "); ok {
		scope.NotRun = reason
	} else if test, ok := strings.CutPrefix(text, "run by "); ok {
		scope.RunBy = test
	} else if name, ok := strings.CutPrefix(text, "file: "); ok {
		p.next.File = name
	} else if command, ok := strings.CutPrefix(text, "run: "); ok {
		p.blocks = append(p.blocks, Block{Line: line, Text: command + "\n", Hidden: true})
	} else if text == "starts nodes" {
		p.next.StartsNodes = true
	} else {
		p.problem(line, fmt.Sprintf("unknown mark %q", text))
	}
}

// endMarks reports marks that no block has used.
func (p *parser) endMarks(line int) {
	if p.next != (Block{}) {
		p.problem(line, "a mark above this line has no block of commands")
	}
	p.next = Block{}
}

func (p *parser) fence(line int, language, text string) {
	if name := namesFile.FindStringSubmatch(p.paragraph); name != nil && p.next.File == "" && language != "output" {
		p.next.File = name[1]
	}
	switch {
	case language == "":
		p.problem(line, "the fence needs a language, such as sh, output or text")
	case p.next.File != "" || language == "sh" || language == "bash":
		p.add(line, text)
	case language == "output":
		p.output(line, text)
	case language != "python" && language != "go" && knownCommand.MatchString(text):
		p.problem(line, "no test runs these commands; use an sh fence")
	}
	p.paragraph = ""
}

// output gives the text to the last commands that readers see.
func (p *parser) output(line int, text string) {
	for i := len(p.blocks) - 1; i >= 0 && p.blocks[i].Output == ""; i-- {
		if b := &p.blocks[i]; !b.Hidden && b.File == "" {
			b.Output = text
			return
		}
	}
	p.problem(line, "the output has no commands before it")
}

func (p *parser) add(line int, text string) {
	b := p.next
	if b.Runs() && !b.StartsNodes {
		b.NotRun, b.RunBy = p.section.NotRun, p.section.RunBy
	}
	b.Line, b.Text = line, text
	p.blocks, p.next, p.paragraph = append(p.blocks, b), Block{}, ""
}

// Shows reports whether a page shows the output correctly.
func Shows(shown, output string) bool {
	pattern := `(?m)^`
	for line := range strings.Lines(squeeze(shown)) {
		if line == "…\n" {
			pattern += `(?:.*\n)*`
		} else {
			pattern += strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*")
		}
	}
	return regexp.MustCompile(pattern).MatchString(squeeze(output))
}

// squeeze removes empty lines and the spaces around lines, and leaves one space between words.
func squeeze(text string) string {
	var squeezed strings.Builder
	for line := range strings.Lines(text) {
		if words := strings.Fields(line); len(words) > 0 {
			squeezed.WriteString(strings.Join(words, " ") + "\n")
		}
	}
	return squeezed.String()
}
