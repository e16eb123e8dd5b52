// Package tomlfile decodes TOML that users have uploaded. The library's time and memory grow with the full name of
// each key, so a small file can exhaust a node. This package measures a text before the library gets it.
package tomlfile

import (
	"bytes"
	"errors"
	"strings"

	"github.com/BurntSushi/toml"

	"pytasks/taskpacks/textfile"
)

const (
	maxSize   = 16 << 20 // bytes
	maxDepth  = 100      // tables, parts of dotted keys and arrays around a value
	maxValues = 500_000  // a uv.lock of maxSize has about 350,000
	maxNames  = 64 << 20 // bytes of the full names of all values
	levelCost = 16       // what each level adds to a full name, in bytes
)

// Decode decodes a file in any encoding that textfile knows, into each of some values. Beyond a limit, the error wraps
// textfile.ErrLimit.
func Decode(data []byte, into ...any) error {
	text, err := textfile.Decode(data)
	if err == nil {
		err = Check(text)
	}
	if err != nil {
		return err
	}
	var parsed toml.Primitive
	meta, err := toml.Decode(string(text), &parsed)
	for i := 0; err == nil && i < len(into); i++ {
		err = meta.PrimitiveDecode(parsed, into[i])
	}
	if err != nil {
		return errors.New(strings.TrimPrefix(err.Error(), "toml: "))
	}
	return nil
}

// name is the size of the full name of a value, such as tool.uv.index[0].url.
type name struct{ depth, bytes int }

// bracket is an array or an inline table that is open.
type bracket struct {
	name
	isTable bool
}

// Check returns an error that wraps textfile.ErrLimit if a text is too large to decode. It needs to be right only up
// to the first mistake in the text, because the library stops there.
func Check(text []byte) error {
	if len(text) > maxSize {
		return textfile.Limitf("the text has more than %d MiB", maxSize>>20)
	}
	var (
		table, at       name // of the last header, and of the current value
		open            []bracket
		inKey, inHeader = true, false
		values, names   int
	)
	count := func() { values, names = values+1, names+at.bytes+levelCost*at.depth }
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '#':
			for i+1 < len(text) && text[i+1] != '\n' {
				i++
			}
		case c == '"' || c == '\'':
			size := stringSize(text[i:])
			if i += size - 1; inKey {
				at.bytes += size
			}
		case c == '\n' && !inKey && len(open) == 0:
			at, inKey, inHeader = table, true, false
		case c == '[' && inKey && len(open) == 0:
			at, inHeader = name{}, true
		case inKey && (c == '.' || c == '=' || c == ']'):
			at.depth++
			if inKey = c == '.'; inHeader {
				table = at
			}
			count()
		case c == '[' || c == '{':
			if inKey = c == '{'; !inKey {
				at.depth++
			}
			open = append(open, bracket{at, inKey})
			count()
		case (c == ']' || c == '}') && len(open) > 0:
			open, inKey = open[:len(open)-1], false
		case c == ',' && len(open) > 0:
			if at, inKey = open[len(open)-1].name, open[len(open)-1].isTable; !inKey {
				count()
			}
		case inKey && c > ' ':
			at.bytes++
		}
		if at.depth > maxDepth {
			return textfile.ErrorAt(text, int64(i), textfile.Limitf("keys and values are nested more than %d levels deep", maxDepth))
		} else if values > maxValues || names > maxNames {
			return textfile.Limitf("the text has more than %d keys and values, or %d MiB of their full names", maxValues, maxNames>>20)
		}
	}
	return nil
}

// stringSize returns the size of the string at the start of a text, with its quotes.
func stringSize(text []byte) int {
	quotes := text[:1]
	if len(text) >= 3 && text[1] == text[0] && text[2] == text[0] {
		quotes = text[:3]
	}
	for i := len(quotes); i < len(text); i++ {
		if text[i] == '\\' && text[0] == '"' {
			i++
		} else if bytes.HasPrefix(text[i:], quotes) { // a long string may end with more quotes
			return len(text) - len(bytes.TrimLeft(text[i:], string(text[:1])))
		}
	}
	return len(text)
}
