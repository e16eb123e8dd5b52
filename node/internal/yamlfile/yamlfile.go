// Package yamlfile reads YAML so that it means what the same JSON means. The library parses the
// syntax. This package decides what the values are, because the library reads 01234 as octal, rounds
// large numbers, and drops unknown tags and all documents but the first.
package yamlfile

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"pytasks/taskpacks/rawjson"
	"pytasks/taskpacks/textfile"
)

// Limits of a document after its aliases are expanded.
const (
	maxDepth  = 1000
	maxValues = 10_000_000
	maxSize   = textfile.MaxSize
)

// Parse returns the top value of the only document in a text, or nil if there is none. It skips
// empty documents, so a file may begin and end with ---.
func Parse(text []byte) (top *yaml.Node, err error) {
	for d := yaml.NewDecoder(bytes.NewReader(text)); ; {
		var document yaml.Node
		if err := d.Decode(&document); err == io.EOF {
			return top, nil
		} else if err != nil {
			return nil, syntaxError(text, err)
		}
		switch n := document.Content[0]; {
		case n.ShortTag() == "!!null" && n.Value == "":
		case top != nil:
			return nil, errorAt(&document, "a second document begins here; remove the line with ---, or use two files")
		default:
			top = n
		}
	}
}

// syntaxError rewrites an error of the library, which has no line for the first line and for control
// characters, and does not mention tabs.
func syntaxError(text []byte, err error) error {
	e, cause := &textfile.Error{Line: 1}, strings.TrimPrefix(err.Error(), "yaml: ")
	if _, err := fmt.Sscanf(cause, "line %d:", &e.Line); err == nil {
		_, cause, _ = strings.Cut(cause, ": ")
	}
	isControl := func(r rune) bool { return r < ' ' && !strings.ContainsRune("\t\r\n", r) || 0x7f <= r && r < 0xa0 }
	switch lines := bytes.Split(text, []byte("\n")); {
	case strings.HasPrefix(cause, "control characters"):
		return textfile.ErrorAt(text, int64(bytes.IndexFunc(text, isControl)), errors.New(cause))
	case strings.HasPrefix(cause, "unknown anchor '"):
		alias := "*" + strings.Split(cause, "'")[1]
		return textfile.ErrorAt(text, int64(bytes.Index(text, []byte(alias))),
			fmt.Errorf("%s; if %s is text, put it in quotes", cause, alias))
	case bytes.Contains(text, []byte(":\u00a0")):
		return textfile.ErrorAt(text, int64(bytes.Index(text, []byte(":\u00a0"))+1),
			fmt.Errorf("a no-break space follows the colon; use a normal one (line %d: %s)", e.Line, cause))
	case !strings.Contains(cause, "cannot start any token"):
	case e.Line <= len(lines) && bytes.HasPrefix(bytes.TrimLeft(lines[e.Line-1], " "), []byte("\t")):
		cause = "the line is indented with a tab; use spaces"
	default:
		cause += "; put text that begins with @, % or ` in quotes"
	}
	e.Cause = errors.New(cause)
	return e
}

func errorAt(n *yaml.Node, format string, args ...any) error {
	return &textfile.Error{Line: n.Line, Cause: fmt.Errorf(format, args...)}
}

// ToJSON converts a document to JSON. Keys keep their order, and numbers their digits. Dates, and keys
// that look like numbers, are strings. The warnings are about words that other readers of YAML take
// for booleans; like the error, each starts with its line.
func ToJSON(text []byte) (value json.RawMessage, warnings []string, err error) {
	top, err := Parse(text)
	if err != nil || top == nil {
		return json.RawMessage("null"), nil, err
	}
	c := &converter{}
	if err := c.value(top, 0); err != nil {
		return nil, nil, err
	}
	return c.json, c.warnings, nil
}

// converter writes JSON.
type converter struct {
	json     []byte
	warnings []string
	values   int // how many it has visited
}

// resolve returns the value that an alias stands for, and checks the limits.
func (c *converter) resolve(n *yaml.Node, depth int) (*yaml.Node, error) {
	switch c.values++; {
	case depth > maxDepth:
		return nil, errorAt(n, "a value contains itself, or is nested more than %d levels deep", maxDepth)
	case c.values > maxValues || len(c.json) > maxSize:
		return nil, errorAt(n, "with its aliases, the document is larger than the limit of %d values or %d MiB",
			maxValues, maxSize>>20)
	case n.Kind == yaml.AliasNode:
		n = n.Alias
	}
	if tag := n.ShortTag(); !strings.HasPrefix(tag, "!!") || strings.Contains(tag, "/") {
		return nil, errorAt(n, "the tag %s has no meaning here; if it is text, put it in quotes", tag)
	}
	return n, nil
}

func (c *converter) value(n *yaml.Node, depth int) error {
	n, err := c.resolve(n, depth)
	if err != nil {
		return err
	}
	switch n.Kind {
	case yaml.SequenceNode:
		c.json = append(c.json, '[')
		for i, item := range n.Content {
			c.json = rawjson.AppendComma(c.json, i)
			if err := c.value(item, depth+1); err != nil {
				return err
			}
		}
		c.json = append(c.json, ']')
	case yaml.MappingNode:
		members, err := c.members(n, depth)
		if err != nil {
			return err
		}
		c.json = append(c.json, '{')
		for i, m := range members {
			c.json = rawjson.AppendComma(c.json, i)
			c.json = append(append(c.json, rawjson.Quote(m.key)...), ':')
			if err := c.value(m.value, depth+1); err != nil {
				return err
			}
		}
		c.json = append(c.json, '}')
	default:
		text, err := c.scalar(n)
		c.json = append(c.json, text...)
		return err
	}
	return nil
}

type member struct {
	key   string
	value *yaml.Node
}

// members returns the keys of a mapping, and then those that it merges with << and does not have itself.
func (c *converter) members(n *yaml.Node, depth int) ([]member, error) {
	var members []member
	var merged []*yaml.Node
	lines := map[string]int{}
	for pair := range slices.Chunk(n.Content, 2) {
		key, err := c.resolve(pair[0], depth)
		switch {
		case err != nil:
			return nil, err
		case key.Kind != yaml.ScalarNode:
			return nil, errorAt(pair[0], "a key must be text; if the value begins with {{, put it in quotes")
		case lines[key.Value] != 0:
			return nil, errorAt(pair[0], "the key %q is already in line %d", key.Value, lines[key.Value])
		case key.ShortTag() != "!!merge":
			members = append(members, member{key.Value, pair[1]})
		case pair[1].Kind == yaml.SequenceNode:
			merged = pair[1].Content
		default:
			merged = pair[1:]
		}
		lines[key.Value] = pair[0].Line
	}
	for _, alias := range merged {
		other, err := c.resolve(alias, depth+1)
		if err != nil {
			return nil, err
		}
		if other.Kind != yaml.MappingNode {
			return nil, errorAt(alias, "<< needs a mapping, or a list of mappings")
		}
		more, err := c.members(other, depth+1)
		if err != nil {
			return nil, err
		}
		for _, m := range more {
			if lines[m.key] == 0 {
				members, lines[m.key] = append(members, m), alias.Line
			}
		}
	}
	return members, nil
}

// scalar returns the JSON of a single value.
func (c *converter) scalar(n *yaml.Node) ([]byte, error) {
	tag, isPlain := n.ShortTag(), n.Style == 0
	if isPlain || tag == "!!int" || tag == "!!float" {
		if number, err := jsonNumber(n.Value); err != nil {
			return nil, errorAt(n, "%w", err)
		} else if number != "" {
			return []byte(number), nil
		}
	}
	if isPlain {
		c.warnAboutWord(n)
	}
	var value any = n.Value
	if tag != "!!timestamp" && tag != "!!merge" && (!isPlain || tag != "!!int" && tag != "!!float") {
		if err := n.Decode(&value); err != nil {
			return nil, errorAt(n, "%s", strings.TrimPrefix(err.Error(), "yaml: "))
		}
	}
	if text, ok := value.(string); ok && !utf8.ValidString(text) {
		return nil, errorAt(n, "JSON has no bytes; remove !!binary to pass the base64 text")
	}
	return json.Marshal(value)
}

// warnAboutWord warns about no, which is false in YAML 1.1 and PyYAML, and about Python's None. Here
// they are text, which a task would take for true.
func (c *converter) warnAboutWord(n *yaml.Node) {
	meant := map[string]string{"yes": "true", "on": "true", "no": "false", "off": "false"}[strings.ToLower(n.Value)]
	if n.Value == "None" {
		meant = "null"
	}
	if meant == "" || len(c.warnings) == maxWarnings {
		return
	}
	warning := errorAt(n, "%s is text here; write %s, or %[1]q in quotes", n.Value, meant).Error()
	if !slices.Contains(c.warnings, warning) { // an alias repeats its values
		c.warnings = append(c.warnings, warning)
	}
}

const maxWarnings = 10

// maxPrefixedDigits limits numbers such as 0xFF. A count in the regular expression would take 2 MB.
const maxPrefixedDigits = 1000

var (
	decimal   = regexp.MustCompile(`^([+-]?)(?:([0-9]+)(\.[0-9]*)?|(\.[0-9]+))([eE][+-]?[0-9]+)?$`)
	prefixed  = regexp.MustCompile(`^[+-]?0([xX][0-9A-Fa-f]+|[oO][0-7]+|[bB][01]+)$`)
	octal     = regexp.MustCompile(`^[+-]?0+([1-7][0-7]+)$`) // 07 and 09 have only one reading
	notFinite = regexp.MustCompile(`^[+-]?\.(inf|Inf|INF|nan|NaN|NAN)$`)
)

// jsonNumber returns a value without quotes as a JSON number with the same digits, or "" if it is no
// number.
func jsonNumber(text string) (string, error) {
	if text == "" || !strings.Contains("+-.0123456789", text[:1]) {
		return "", nil
	}
	digits := strings.ReplaceAll(text, "_", "")
	if m := octal.FindStringSubmatch(digits); m != nil {
		return "", fmt.Errorf("%.40s is ambiguous; write %.40[1]q in quotes for text, %.40[2]s for a decimal number, "+
			"or 0o%.40[2]s for an octal one", text, m[1])
	}
	if notFinite.MatchString(text) {
		return "", fmt.Errorf("JSON has no number %s; write null, or put it in quotes", text)
	}
	if prefixed.MatchString(digits) && len(strings.TrimLeft(digits, "+-")) <= len("0x")+maxPrefixedDigits {
		n, _ := new(big.Int).SetString(digits, 0)
		return n.String(), nil
	}
	m := decimal.FindStringSubmatch(digits)
	if m == nil {
		return "", nil
	}
	if _, err := strconv.ParseFloat(digits, 64); err != nil && m[5] != "" { // such as the commit 12e34567
		return "", fmt.Errorf("%.40s is too large for a number; write it in quotes for text", text)
	}
	fraction := m[3] + m[4]
	if fraction == "." {
		fraction = ".0"
	}
	return strings.TrimPrefix(m[1], "+") + cmp.Or(strings.TrimLeft(m[2], "0"), "0") + fraction + m[5], nil
}
