package folders

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pytasks/fsm"
)

// pack returns an entry as the client writes it into a page.
func pack(e entry) []byte {
	for _, b := range e.blocks {
		e.target += string(binary.BigEndian.AppendUint32(b.hash[:], uint32(b.size)))
	}
	return e.appendTo(nil)
}

func TestParsePage(t *testing.T) {
	two := []block{{Hash{1}, maxBlock}, {Hash{2}, 1}}
	for _, want := range []entry{
		{path: "a/b", kind: kindFile, mode: 0o644, mtime: -5, size: maxBlock + 1, slot: slot{7}, blocks: two},
		{path: "empty \xff", kind: kindFile, mode: 0o400},
		{path: "a", kind: kindFolder, mode: 0o750},
		{path: "..a", kind: kindLink, mode: 0o777, target: "../b"},
	} {
		p, err := parsePage(pageOf(want.path), pack(want))
		if err != nil || !reflect.DeepEqual(p.entries, map[string]*entry{want.path: &want}) {
			t.Errorf("got %v and the error %v, want %v", p, err, want)
		}
	}
	for name, e := range map[string]entry{
		"no path":               {kind: kindFolder},
		"the root":              {path: ".", kind: kindFolder},
		"a path above the root": {path: "../a", kind: kindFile},
		"an absolute path":      {path: "/a", kind: kindFile},
		"an unclean path":       {path: "a/../b", kind: kindFile},
		"a trailing slash":      {path: "a/", kind: kindFolder},
		"an unknown kind":       {path: "a", kind: 'x'},
		"a folder with content": {path: "a", kind: kindFolder, target: "b"},
		"another size":          {path: "a", kind: kindFile, size: 1, blocks: two},
		"a negative size":       {path: "a", kind: kindFile, size: -1},
		"an empty block":        {path: "a", kind: kindFile, blocks: []block{{}}},
		"a huge block":          {path: "a", kind: kindFile, size: maxBlock + 1, blocks: []block{{size: maxBlock + 1}}},
		"a part of a block":     {path: "a", kind: kindFile, target: "b"},
	} {
		if _, err := parsePage(pageOf(e.path), pack(e)); !errors.Is(err, fsm.ErrInvalid) {
			t.Errorf("%s: got the error %v, want %v", name, err, fsm.ErrInvalid)
		}
	}
	if _, err := parsePage(pageOf("a")+1, pack(entry{path: "a", kind: kindFile})); !errors.Is(err, fsm.ErrInvalid) {
		t.Errorf("the wrong page: got the error %v, want %v", err, fsm.ErrInvalid)
	}
}

// TestDamagedInput checks that no parser panics, and that a page never leads out of the folder.
func TestDamagedInput(t *testing.T) {
	page := pack(entry{path: "a/b", kind: kindFile, size: 3, blocks: []block{{Hash{1}, 3}}})
	for end := 1; end < len(page); end++ {
		if _, err := parsePage(pageOf("a/b"), page[:end]); err == nil {
			t.Errorf("the first %d bytes of an entry are accepted", end)
		}
	}
	draw := rand.New(rand.NewPCG(1, 2))
	damaged := func(text []byte) []byte {
		text = slices.Clone(text)
		for range 1 + draw.IntN(3) {
			text[draw.IntN(len(text))] = "\x00\x01\xff./"[draw.IntN(5)]
		}
		return text[:len(text)-draw.IntN(2)*draw.IntN(len(text))]
	}
	request := Request{Owner: "ann", Blocks: []Hash{{1}}}.encode()
	for range 5000 {
		if p, err := parsePage(pageOf("a/b"), damaged(page)); err == nil {
			for path := range p.entries {
				if !filepath.IsLocal(path) {
					t.Errorf("got the path %q", path)
				}
			}
		}
		_, _ = ParseRequest(damaged(request))
		nextBlock(damaged(request))
	}
}

func TestParseHead(t *testing.T) {
	with := func(fields string) string { return `{"root":"/r","dir":"/r/d",` + fields + `}` }
	page := func(number, size string) string {
		return `{"number":` + number + `,"hash":"` + strings.Repeat("ab", 32) + `","size":` + size + `}`
	}
	for text, isValid := range map[string]bool{
		with(`"pages":[` + page("0", "1") + `,` + page("255", "9") + `]`): true,
		with(`"pages":[` + page("1", "1") + `,` + page("1", "1") + `]`):   false,

		with(`"proof":".pytasks-1"`):                    true,
		with(`"dir":"/"`):                               true,
		with(`"pages":[` + page("256", "1") + `]`):      false,
		with(`"pages":[` + page("0", "0") + `]`):        false,
		with(`"pages":[` + page("0", "16777217") + `]`): false,
		with(`"pages":[{"hash":"ab","size":1}]`):        false,
		with(`"proof":"passwd"`):                        false,
		with(`"proof":".pytasks-/../a"`):                false,
		with(`"root":"/"`):                              false,
		with(`"root":"r"`):                              false,
		with(`"root":"/r/../s"`):                        false,
		with(`"dir":"/r\u0000"`):                        false,
		`{}`:                                            false,
		`{`:                                             false,
	} {
		_, err := parseHead(sha256.Sum256([]byte(text)), []byte(text))
		if isValid && err != nil || !isValid && !errors.Is(err, fsm.ErrInvalid) {
			t.Errorf("%s: got the error %v, want valid = %v", text, err, isValid)
		}
	}
	if _, err := parseHead(Hash{}, []byte(with(`"session":"s"`))); !errors.Is(err, fsm.ErrInvalid) {
		t.Errorf("the head of another version: got the error %v, want %v", err, fsm.ErrInvalid)
	}
}
