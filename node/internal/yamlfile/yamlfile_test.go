package yamlfile

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"testing"
)

var documents = map[string]string{
	"": "null",
	"[0, -0, 1.0, 1e3, 1.10, 0.1234567890123456789, 1e99]":  "[0,-0,1.0,1e3,1.10,0.1234567890123456789,1e99]",
	"123456789012345678901234567890":                        "123456789012345678901234567890",
	"[1_000, 0x1F, 0o17, 0b11, +1, .5, 1., 07, 09, 01.5]":   "[1000,31,15,3,1,0.5,1.0,7,9,1.5]",
	`["01234", '1', !!str 2, !!int "3", !!binary aGk=]`:     `["01234","1","2",3,"hi"]`,
	"[2026-12-24, 2026-12-24 01:02:03, 1:30:00, 1.2.3, -]":  `["2026-12-24","2026-12-24 01:02:03","1:30:00","1.2.3","-"]`,
	"[true, False, null, ~, no, on]":                        `[true,false,null,null,"no","on"]`,
	"{b: , 2030: a, 01: b, true: c, on: d}":                 `{"b":null,"2030":"a","01":"b","true":"c","on":"d"}`,
	"---\na: |\r\n  x\r\n  12\r\n---\n# end\n":              `{"a":"x\n12\n"}`,
	"a: &a {x: 1, y: 1}\nb: {<<: [*a, {y: 2, z: 2}], x: 3}": `{"a":{"x":1,"y":1},"b":{"x":3,"y":1,"z":2}}`,
	"[&n 5, *n]": "[5,5]",
}

func TestToJSON(t *testing.T) {
	for text, want := range documents {
		if got, _, err := ToJSON([]byte(text)); err != nil || string(got) != want {
			t.Errorf("%q: got %s, %v, want %s", text, got, err, want)
		}
	}
}

func TestMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"a:\n  zip: 01234":       `line 2: 01234 is ambiguous; write "01234"`,
		"sha: 12e34567":          "line 1: 12e34567 is too large for a number",
		"a: 1\nb: .inf":          "line 2: JSON has no number .inf",
		"1: a\n'1': b":           `line 2: the key "1" is already in line 1`,
		"a: 1\n---\nb: 2":        "line 2: a second document",
		"a: 1\nb: !Ref x":        "line 2: the tag !Ref",
		"a: 1\nb: {{ name }}":    "line 2: a key must be text",
		"a: 1\nb: &b [*b]":       "line 2: a value contains itself",
		"a: 1\nb: &b {<<: *b}":   "line 2: a value contains itself",
		"a: 1\nb: {<<: 5}":       "line 2: << needs a mapping",
		"a: 1\nb: !!binary /w==": "line 2: JSON has no bytes",
		"a:\n\tb: 1":             "line 2: the line is indented with a tab",
		"a: 1\nb: @daily":        "line 2: found character that cannot start any token; put text",
		"a: 1\nb: \x1b":          "line 2, column 4: control characters",
		"a: 1\nb: *csv":          "line 2, column 4: unknown anchor",
		"a:\u00a01\nb: 2":        "line 1, column 3: a no-break space",
		"a: b: c":                "line 1: mapping values are not allowed",
	} {
		if got, _, err := ToJSON([]byte(text)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %s, %v, want %q", text, got, err, want)
		}
	}
}

func TestAliasesHaveLimit(t *testing.T) {
	c := &converter{values: maxValues - 5}
	top, err := Parse([]byte("[&a [1, 2], *a, *a]"))
	if err == nil {
		err = c.value(top, 0)
	}
	if err == nil || !strings.Contains(err.Error(), "larger than the limit") {
		t.Errorf("got %v, want the limit", err)
	}
}

func TestWarnsAboutWords(t *testing.T) {
	_, got, err := ToJSON([]byte("on: 'no'\na: &a No\nb: *a\nc: None"))
	want := []string{
		`line 2: No is text here; write false, or "No" in quotes`, `line 4: None is text here; write null, or "None" in quotes`,
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

// FuzzToJSON checks that the result is JSON, and that a JSON text keeps its meaning.
func FuzzToJSON(f *testing.F) {
	for text, value := range documents {
		f.Add([]byte(text))
		f.Add([]byte(value))
	}
	decode := func(text []byte) (value any) {
		d := json.NewDecoder(bytes.NewReader(text))
		d.UseNumber()
		_ = d.Decode(&value) // the text is valid
		return value
	}
	f.Fuzz(func(t *testing.T, text []byte) {
		got, _, err := ToJSON(text)
		hasYAMLBreak := bytes.ContainsAny(text, "\u0085\u2028\u2029")
		switch {
		case err != nil:
		case !json.Valid(got):
			t.Errorf("%q: got %q, want JSON", text, got)
		case json.Valid(text) && !hasYAMLBreak && !reflect.DeepEqual(decode(got), decode(text)):
			t.Errorf("%q: got %s, want the same value", text, got)
		}
	})
}
