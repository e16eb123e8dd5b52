package rawjson

import (
	"bytes"
	"encoding/json"
	"io"
	"strings"
	"testing"
)

const (
	tuple   = `{"$pytasks":"tuple","value":[1,2]}`
	inf     = `{"$pytasks":"float","value":null,"as":"float","text":"inf"}`
	escaped = `{"$pytasks":"escaped","value":` + tuple + `}`
	array   = `{"$pytasks":"ndarray","value":{"preview":"array of \"9\"\n","file":{"$file":"00"}},"as":"list"}`
)

var views = []struct{ text, plain, readable string }{
	{`{"a": [1.0, "x"]}`, `{"a": [1.0, "x"]}`, `{"a": [1.0, "x"]}`},
	{tuple, `[1,2]`, `(1,2)`},
	{`{"$pytasks":"tuple","value":[` + inf + `]}`, `[null]`, `(inf,)`},
	{`{"a":` + inf + `, "b":[` + tuple + `]}`, `{"a":null, "b":[[1,2]]}`, `{"a":inf,"b":[(1,2)]}`},
	{`{ "$pytasks" : "a" , "value" : 5 , "more" : [` + inf + `] }`, `5`, `5`},
	{`{"$pytasks":"enum","value":` + tuple + `,"name":"}\"{"}`, `[1,2]`, `(1,2)`},
	{`{"$pytasks":"int","value":null,"as":"int"}`, `null`, `<int>`},
	{array, `{"preview":"array of \"9\"\n","file":{"$file":"00"}}`, `<array of "9"\n>`},
	{escaped, tuple, tuple},
	{`{"$pytasks":"escaped","value":{"$pytasks":"a","value":` + inf + `}}`,
		`{"$pytasks":"a","value":null}`, `{"$pytasks":"a","value":inf}`},
	{`{"$pytasks":"converted","value":[1,2],"exact":` + tuple + `}`, `[1,2]`, `[1,2]`},
	// These are not tags.
	{`{"$pytasks":1,"value":2}`, `{"$pytasks":1,"value":2}`, `{"$pytasks":1,"value":2}`},
	{`{"$pytasks":"a"}`, `{"$pytasks":"a"}`, `{"$pytasks":"a"}`},
	{`{"a":1,"$pytasks":"a","value":2}`, `{"a":1,"$pytasks":"a","value":2}`, `{"a":1,"$pytasks":"a","value":2}`},
	{string(Quote(tuple)), string(Quote(tuple)), string(Quote(tuple))},
}

func TestViews(t *testing.T) {
	for _, tt := range views {
		if got := Plain([]byte(tt.text)); string(got) != tt.plain {
			t.Errorf("Plain(%s) = %s, want %s", tt.text, got, tt.plain)
		}
		if got := Readable([]byte(tt.text)); string(got) != tt.readable {
			t.Errorf("Readable(%s) = %s, want %s", tt.text, got, tt.readable)
		}
	}
}

func TestEscape(t *testing.T) {
	const head = `{"$pytasks":"escaped","value":`
	for text, want := range map[string]string{
		tuple:                           escaped,
		`[{ "$pytasks":1}]`:             `[` + head + `{ "$pytasks":1}}]`,
		`{"\u0024pyt\u0061sks":{}}`:     head + `{"\u0024pyt\u0061sks":{}}}`,
		`{"$pytasks":{"$pytasks":"}"}}`: head + `{"$pytasks":` + head + `{"$pytasks":"}"}}}}`,
		`{"$file":"a","$pytasks":1}`:    `{"$file":"a","$pytasks":1}`,
	} {
		if got := Escape([]byte(text)); string(got) != want {
			t.Errorf("Escape(%s) = %s, want %s", text, got, want)
		}
	}
	if got, want := EscapeMembers([]byte(`{"$pytasks":`+tuple+`}`)), `{"$pytasks":`+escaped+`}`; string(got) != want {
		t.Errorf("EscapeMembers: got %s, want %s", got, want)
	}
}

func TestFindInexact(t *testing.T) {
	for _, tt := range []struct{ text, standIn, inexact string }{
		{tuple, "", ""},
		{`[1,{"$pytasks":"tuple","value":[` + inf + `]}]`, "float", "float"},
		{`{"$pytasks":"frame","value":[null],"lossy":true}`, "", "frame"},
		{`{"$pytasks":"a","value":{"as":"int"},"name":"as","hidden":` + inf + `}`, "", ""},
		{string(Escape([]byte(inf))), "", ""},
	} {
		standIn, _ := FindStandIn([]byte(tt.text))
		inexact, _ := FindInexact([]byte(tt.text))
		if standIn != tt.standIn || inexact != tt.inexact {
			t.Errorf("%s: got %q and %q, want %q and %q", tt.text, standIn, inexact, tt.standIn, tt.inexact)
		}
	}
}

// TestReaders moves the end of a chunk through every byte of some tags.
func TestReaders(t *testing.T) {
	const tags = `"\\\"", ` + inf + `,` + escaped + `,{"\u0024pytasks":1}]`
	for inChunk := range len(tags) {
		text := "[" + strings.Repeat(" ", chunkSize-inChunk) + tags
		plain, err := io.ReadAll(PlainReader(strings.NewReader(text)))
		if err != nil || !bytes.Equal(plain, Plain([]byte(text))) {
			t.Fatalf("at %d: the plain view is %s, %v", inChunk, bytes.TrimLeft(plain, "[ "), err)
		}
		wrapped, err := io.ReadAll(EscapeReader(strings.NewReader(text)))
		if err != nil || !bytes.Equal(wrapped, Escape([]byte(text))) {
			t.Fatalf("at %d: the escaped text is %s, %v", inChunk, bytes.TrimLeft(wrapped, "[ "), err)
		}
		if found, err := ReaderHasTags(strings.NewReader(text[:chunkSize-inChunk+1] + tuple)); !found || err != nil {
			t.Fatalf("at %d: found no tag: %v", inChunk, err)
		}
	}
}

func TestPlainTextIsNotCopied(t *testing.T) {
	text := []byte(`{"name":"caf\u00e9","list":[1,2,3]}`)
	if n := testing.AllocsPerRun(10, func() { Plain(Escape(text)) }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

// slowPlain is the definition of the plain view, for compact JSON.
func slowPlain(value []byte, isData bool) []byte {
	if t, ok := ReadTag(value); ok && !isData {
		return slowPlain(t.Value, t.IsEscape())
	}
	if value[0] == '{' {
		return Replace(value, func(_ string, member []byte) []byte { return slowPlain(member, false) })
	}
	if value[0] != '[' {
		return value
	}
	var elements [][]byte
	for element := range Elements(value) {
		elements = append(elements, slowPlain(element, false))
	}
	return []byte("[" + string(bytes.Join(elements, []byte(","))) + "]")
}

func FuzzPlain(f *testing.F) {
	for _, tt := range views {
		f.Add([]byte(tt.text), uint(7))
	}
	f.Fuzz(func(t *testing.T, text []byte, cut uint) {
		plain, wrapped := Plain(text), Escape(text) // no text makes them panic
		Readable(text)
		FindInexact(text)
		Untag(text)

		at := int(cut % uint(len(text)+1))
		inTwo := func(convert func(out, part []byte, last bool) ([]byte, int)) []byte {
			out, used := convert(nil, text[:at], false)
			out, _ = convert(out, text[used:], true)
			return out
		}
		var compact, got bytes.Buffer
		if json.Compact(&compact, text) != nil {
			return
		}
		if out := inTwo(new(plainView).convert); !bytes.Equal(out, plain) {
			t.Errorf("cut at %d: the plain view is %s, want %s", at, out, plain)
		}
		if out := inTwo(new(escaper).convert); !bytes.Equal(out, wrapped) {
			t.Errorf("cut at %d: the escaped text is %s, want %s", at, out, wrapped)
		}
		if lean := WithoutOriginals(text); !json.Valid(lean) {
			t.Errorf("without originals, the text is %s", lean)
		}
		want := slowPlain(compact.Bytes(), false)
		if err := json.Compact(&got, plain); err != nil || !bytes.Equal(got.Bytes(), want) {
			t.Errorf("the plain view is %s, want %s: %v", plain, want, err)
		}
		if back := Plain(wrapped); !bytes.Equal(back, text) {
			t.Errorf("the plain view of %s is %s, want the text from before Escape", wrapped, back)
		}
	})
}

func BenchmarkPlain(b *testing.B) {
	for name, item := range map[string]string{"none": `{"a":[1,2],"b":"text"}`, "tuples": tuple} {
		text := []byte("[" + strings.Repeat(item+",", 10_000) + "0]")
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(text)))
			for b.Loop() {
				Plain(text)
			}
		})
	}
}
