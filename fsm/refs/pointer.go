package refs

import (
	"bytes"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"pytasks/taskpacks/rawjson"
)

// checkPath returns an error if path is not a JSON pointer.
func checkPath(path string) error {
	if path != "" && path[0] != '/' {
		return fmt.Errorf(`the path %q must begin with a slash, such as "/%s"`, clip([]byte(path)), clip([]byte(path)))
	}
	for rest := path; ; {
		_, after, found := strings.Cut(rest, "~")
		if !found {
			return nil
		}
		if after == "" || after[0] != '0' && after[0] != '1' {
			return fmt.Errorf(`in the path %q, write ~ as "~0", and / inside a key as "~1"`, clip([]byte(path)))
		}
		rest = after
	}
}

var unescape = strings.NewReplacer("~1", "/", "~0", "~")

// SplitPath returns the first key or index of a JSON pointer, and the rest of the pointer. ok is
// false if path is "".
func SplitPath(path string) (first, rest string, ok bool) {
	if path == "" {
		return "", "", false
	}
	first, rest = path[1:], ""
	if i := strings.IndexByte(first, '/'); i >= 0 {
		first, rest = first[:i], first[i:]
	}
	return unescape.Replace(first), rest, true
}

// Index parses a key of a JSON pointer as the index of an element.
func Index(key string) (i int, ok bool) {
	i, err := strconv.Atoi(key)
	return i, err == nil && strconv.Itoa(i) == key && i >= 0
}

// Find returns the part of a JSON value to which a path leads, as it was sent. The error says where
// the path ends, as in "the list has 3 items".
func Find(value []byte, path string) ([]byte, error) { return FindIn(value, path, false) }

func child(value []byte, key string) ([]byte, error) {
	switch typ := rawjson.PythonType(value); typ {
	case "dict":
		if v, ok := member(value, key); ok {
			return v, nil
		}
		return nil, fmt.Errorf("the dict has no key %q", clip([]byte(key)))
	case "list":
		i, ok := Index(key)
		if !ok {
			return nil, NoIndex(key)
		}
		count := 0
		for v := range rawjson.Elements(value) {
			if count == i {
				return v, nil
			}
			count++
		}
		return nil, OutOfRange(count)
	case "NoneType":
		return nil, fmt.Errorf("null has no %q", clip([]byte(key)))
	default:
		return nil, fmt.Errorf("the %s has no %q", typ, clip([]byte(key)))
	}
}

// NoIndex returns the error for a key that is not the index of an element.
func NoIndex(key string) error { return fmt.Errorf("%q is not an index of a list", clip([]byte(key))) }

// OutOfRange returns the error for an index after the end of a list.
func OutOfRange(length int) error {
	switch length {
	case 0:
		return errors.New("the list is empty")
	case 1:
		return errors.New("the list has 1 item")
	}
	return fmt.Errorf("the list has %d items", length)
}

// Items returns the first items of a JSON list, as they were sent, at most limit. If list is not a
// list, the error names its type.
func Items(list []byte, limit int) (items [][]byte, err error) {
	if typ := rawjson.PythonType(bytes.TrimSpace(list)); typ != "list" {
		return nil, fmt.Errorf("the value is of type %s", typ)
	}
	for item := range rawjson.Elements(list) {
		if len(items) == limit {
			break
		}
		items = append(items, item)
	}
	return items, nil
}
