package results

import (
	"errors"
	"strings"
	"testing"

	"pytasks/fsm"
	"pytasks/fsm/refs"
)

// TestResultsThatFitOnlyAsJSON: if tags make results too large, the originals of converted values are left out,
// but nothing else is.
func TestResultsThatFitOnlyAsJSON(t *testing.T) {
	const (
		tuple     = `{"$pytasks":"tuple","value":[1,2]}`
		converted = `{"$pytasks":"converted","value":[1,2],"exact":` + tuple + `}`
		escaped   = `{"$pytasks":"escaped","value":{"$pytasks":"converted","value":1}}`
		lossy     = `{"$pytasks":"converted","value":[null],"lossy":true}`
	)
	list := func(item, last string) string { return "[" + strings.Repeat(item+",", 40_000) + last + "]" }
	for _, tt := range []struct {
		name, result string
		limit        int
		want         string // "" if it is too large
	}{
		{"enough room", list(converted, tuple), 4 << 20, list(converted, tuple)},
		{"first try", list(converted, tuple), firstTry, ""},
		{"converted", list(converted, tuple), firstTry + 1, list("[1,2]", tuple)},
		{"escaped", list(converted, escaped), firstTry + 1, list("[1,2]", escaped)},
		{"lossy", list(converted, lossy), firstTry + 1, ""},
		{"exact", list(tuple, tuple), firstTry + 1, ""},
	} {
		s := &fakeState{workflow: &fsm.Workflow{}, tasks: map[fsm.Key]*fsm.Task{}}
		s.add("a", &fsm.Task{Status: fsm.Status_SUCCESS, Tagged: true, ResultBlob: &fsm.Blob{Digest: []byte("d"), Size: int64(len(tt.result))}})
		text, err := refs.Parse([]byte(`{"$from":"a"}`))
		if err != nil {
			t.Fatal(err)
		}
		got, err := (&Reader{State: s, Blobs: &fakeBlobs{content: tt.result}}).Fill(t.Context(), s.workflow, text, tt.limit)
		switch {
		case tt.want == "" && !errors.Is(err, ErrTooLarge), tt.want != "" && err != nil:
			t.Errorf("%s: got the error %v", tt.name, err)
		case tt.want != "" && string(got.JSON) != tt.want:
			t.Errorf("%s: got %.100s…, want %.100s…", tt.name, got.JSON, tt.want)
		}
	}
}
