package refs

import (
	"strings"
	"testing"
)

const (
	infTag   = `{"$pytasks":"float","value":null,"as":"float","truth":true}`
	tupleTag = `{"$pytasks":"tuple","value":[1,` + infTag + `]}`
	largeTag = `{"$pytasks":"ndarray","value":{"preview":"large"},"as":"list"}`
	lossyTag = `{"$pytasks":"frame","value":[null],"lossy":true}`
	opaque   = "cannot look into"
)

func TestFindIn(t *testing.T) {
	for _, tt := range []struct {
		value, path, want string
		tagged            bool
	}{
		{`{"a":` + tupleTag + `}`, "/a", tupleTag, true},
		{`{"a":` + tupleTag + `}`, "/a/1", infTag, true},
		{`{"$pytasks":"converted","value":` + tupleTag + `}`, "/0", "1", true},
		{`{"$pytasks":"escaped","value":` + largeTag + `}`, "/as", `"list"`, true},
		{largeTag, "", largeTag, true},
		{largeTag, "/preview", opaque, true},
		{lossyTag, "/0", opaque, true},
		{largeTag, "/as", `"list"`, false},
	} {
		got, err := FindIn([]byte(tt.value), tt.path, tt.tagged)
		if string(got) != tt.want && (err == nil || !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%q in %s: got %s, %v; want %s", tt.path, tt.value, got, err, tt.want)
		}
	}
}

func TestHoldsIn(t *testing.T) {
	for _, tt := range []struct{ equals, value, want string }{
		{"", infTag, "true"},
		{"", `{"$pytasks":"tuple","value":[]}`, "false"},
		{"", `{"$pytasks":"converted","value":{"$pytasks":"decimal","value":"0","truth":false}}`, "false"},
		{"", largeTag, opaque},
		{"", lossyTag, opaque},
		{"[1]", `{"$pytasks":"tuple","value":[1]}`, "true"},
		{`{"$pytasks":"tuple","value":[1]}`, `{"$pytasks":"tuple","value":[1]}`, "true"},
		{"null", infTag, "false"},
		{"[1,null]", tupleTag, opaque},
		{infTag, "null", opaque},
	} {
		text := `{"$from":"a"}`
		if tt.equals != "" {
			text = `{"$from":"a","equals":` + tt.equals + `}`
		}
		c, err := ParseCondition([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		holds, err := c.HoldsIn([]byte(tt.value), true)
		if err != nil && !strings.Contains(err.Error(), tt.want) || err == nil && (tt.want == opaque || holds != (tt.want == "true")) {
			t.Errorf("%s for %s: got %v, %v; want %s", text, tt.value, holds, err, tt.want)
		}
	}
}

// TestItemAsArgs: an item can be all the arguments, also if it is a tag. But it cannot set the variables of a script.
func TestItemAsArgs(t *testing.T) {
	whole, err := Parse([]byte(`{"$item":""}`))
	if err != nil {
		t.Fatal(err)
	}
	whole.Tagged = true
	for item, want := range map[string]string{
		`{"$pytasks":"dataclass","value":{"x":` + infTag + `}}`: `{"x":` + infTag + `}`,
		tupleTag:                      "of type list",
		largeTag:                      opaque,
		`{"x":1,"\u0024settings":{}}`: `cannot get "$settings"`,
	} {
		got, err := whole.FillArgs([]byte(item), 1000)
		if string(got) != want && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: got %s, %v; want %s", item, got, err, want)
		}
	}
}

func TestPartsInherit(t *testing.T) {
	tag := func(value, depth string) string {
		return `{"$pytasks":"k","value":` + value + `,"parts":{"a":1}` + depth + `}`
	}
	whole := []byte(`{"$pytasks":"note","value":` + tag(`[{"x":[1],"parts":2},3]`, "") + `}`)
	check := func(got []byte, err error, want string) {
		t.Helper()
		if err != nil || string(got) != want {
			t.Errorf("got %s, %v, want %s", got, err, want)
		}
	}
	got, err := FindIn(whole, "/0/x", true)
	check(got, err, tag("[1]", `,"depth":2`))
	got, err = FindIn(got, "/0", true)
	check(got, err, tag("1", `,"depth":3`))
	items, err := ItemsIn(whole, 2, true)
	if len(items) != 2 {
		t.Fatalf("got %q, %v", items, err)
	}
	check(items[1], err, tag("3", `,"depth":1`))
	got, err = AsArgs(items[0], true)
	check(got, err, `{"x":`+tag("[1]", `,"depth":2`)+`,"parts":`+tag("2", `,"depth":2`)+`}`)
	got, err = FindIn([]byte(`{"$pytasks":"k","value":{"parts":[1]}}`), "/parts", true)
	check(got, err, "[1]")
}
