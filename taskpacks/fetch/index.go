package fetch

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"pytasks/taskpacks"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

// ErrNotFound means that all indexes were read and none of them has the pack.
var ErrNotFound = errors.New("no index has it")

const (
	maxIndex = 8 << 20 // limit for an index, in bytes
	maxNear  = 5       // how many similar names to suggest for an unknown one
)

// Index maps names of packs to entries. An entry is parsed only when it is needed, so that a broken
// one does not affect the others.
type Index map[string]json.RawMessage

// Entry says where to download a pack.
type Entry struct {
	Name    string `json:"name"` // always the same as the key in the Index
	Author  string `json:"author,omitempty"`
	Version string `json:"version,omitempty"`
	Link    string `json:"link"`             // the URL of the archive
	SHA256  string `json:"sha256,omitempty"` // of the archive, in lower-case hex; may be empty
}

// ParseIndex parses an index: a JSON object of up to 8 MiB that maps names to entries. It does not
// check the entries.
func ParseIndex(data []byte) (Index, error) {
	if len(data) > maxIndex {
		return nil, fmt.Errorf("the index has %d bytes, but the limit is %d", len(data), maxIndex)
	}
	data = textfile.DecodeASCII(data) // only the authors can have other characters
	var index Index
	if err := cmp.Or(textfile.CheckJSON(data), json.Unmarshal(data, &index)); err != nil {
		return nil, fmt.Errorf("the index is not a JSON object of packs: %w", err)
	}
	if index == nil {
		return nil, errors.New("the index is not a JSON object of packs: it is null")
	}
	return index, nil
}

// Entry returns the entry for a pack. ok is false if there is none. It ignores unknown fields. If
// the entry is invalid, the error names it.
func (index Index) Entry(name string) (e Entry, ok bool, err error) {
	raw, ok := index[name]
	if !ok {
		return Entry{}, false, nil
	}
	err = json.Unmarshal(raw, &e)
	e.Name, e.SHA256 = name, strings.ToLower(e.SHA256)
	if err := cmp.Or(err, e.validate()); err != nil {
		return Entry{}, true, fmt.Errorf("entry %q of the index: %w", name, err)
	}
	return e, true, nil
}

func (e *Entry) validate() error {
	if link, err := url.Parse(e.Link); err != nil || link.Scheme == "" {
		return fmt.Errorf("link %.200q: use the full URL of an archive", e.Link)
	}
	if sum, err := hex.DecodeString(e.SHA256); err != nil || len(sum) != 0 && len(sum) != 32 {
		return fmt.Errorf("sha256 %.80q: use 64 hexadecimal digits, or leave it out", e.SHA256)
	}
	return nil
}

// Find returns the entry for a pack from the first index that has one. An index is an http or https
// URL, or a file. Files are allowed here, because the operator of the node chooses the indexes. If
// an index cannot be read, Find tries the others, and returns the problem only if none of them has
// the pack.
func (c *Client) Find(ctx context.Context, indexes []string, name string) (Entry, error) {
	if err := taskpacks.CheckName("pack", name); err != nil {
		return Entry{}, err
	}
	var failures []error
	var names []string
	for _, address := range indexes {
		index, err := c.readIndex(ctx, address)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		if entry, ok, err := index.Entry(name); ok {
			return entry, err
		}
		names = slices.AppendSeq(names, maps.Keys(index))
	}
	hint := ""
	if near := nearest(name, names); len(near) > 0 {
		hint = "; did you mean " + strings.Join(near, " or ") + "?"
	}
	switch {
	case failures != nil:
		return Entry{}, fmt.Errorf("pack %s: some indexes could not be read%s: %w", name, hint, errors.Join(failures...))
	case len(indexes) == 0:
		return Entry{}, fmt.Errorf("pack %s: %w: this node has no indexes: start it with --index, or use the pack's URL",
			name, ErrNotFound)
	}
	return Entry{}, fmt.Errorf("pack %s: %w%s", name, ErrNotFound, hint)
}

func (c *Client) readIndex(ctx context.Context, address string) (Index, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme == "" {
		u = &url.URL{Scheme: "file", Path: filepath.ToSlash(address)}
	}
	var data bytes.Buffer
	switch u.Scheme {
	case "http", "https":
		_, err = c.get(ctx, u, &data, maxIndex)
	case "file":
		err = readFile(u, &data, maxIndex)
	default:
		err = fmt.Errorf("fetch %s: unknown scheme %q: use http, https or a path", shown(u), u.Scheme)
	}
	if err != nil {
		return nil, err
	}
	index, err := ParseIndex(data.Bytes())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", shown(u), err)
	}
	return index, nil
}

// nearest returns the names that are similar to name, the most similar first.
func nearest(name string, names []string) []string {
	name = strings.ToLower(name)
	distances := make(map[string]int)
	for _, other := range names {
		lower := strings.ToLower(other)
		d := typo.Distance(name, lower)
		contained := min(len(name), len(lower)) > 3 && (strings.Contains(lower, name) || strings.Contains(name, lower))
		if contained || d <= 1+len(name)/4 {
			distances[other] = d
		}
	}
	near := slices.SortedFunc(maps.Keys(distances), func(a, b string) int {
		return cmp.Or(distances[a]-distances[b], strings.Compare(a, b))
	})
	return near[:min(len(near), maxNear)]
}
