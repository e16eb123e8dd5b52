package taskpacks

import (
	"encoding/json"
	"reflect"
	"testing"
)

func TestParseSize(t *testing.T) {
	for text, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "512MiB": 512 << 20, "4 GiB": 4 << 30, "2gb": 2e9, "1_000": 1000, "7B": 7,
		"1.5GiB": 3 << 29, "0.5kB": 500,
	} {
		if got, err := ParseSize(text); err != nil || got != want {
			t.Errorf("ParseSize(%q): got %d, %v, want %d", text, got, err, want)
		}
	}
	for _, text := range []string{"", "MiB", "1.5", "1.-5GB", "1.5.5GB", "ten", "9999999999TB", "99999999.5TB"} {
		if got, err := ParseSize(text); err == nil {
			t.Errorf("ParseSize(%q): got %d, want an error", text, got)
		}
	}
}

func TestManifestMemory(t *testing.T) {
	want := `memory: "lots" is not a size; use 512MiB, 4GiB or a number of bytes`
	err := new(Manifest).read([]byte(`{"tasks": {"f": {"memory": "lots"}}}`))
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestShareInManifest(t *testing.T) {
	for gpu, want := range map[string]float64{"0.25": 0.25, "1.5": 0, "-0.5": 0} {
		m := &Manifest{Name: "math"}
		if err := m.read([]byte(`{"tasks": {"f": {"gpu": ` + gpu + `}}}`)); err != nil {
			t.Fatal(err)
		}
		if specs, err := m.Specs(); (err != nil) != (want == 0) || err == nil && specs[0].GPUShare != want {
			t.Errorf("gpu %s: got %+v, %v, want the share %v, or an error for 0", gpu, specs, err, want)
		}
	}
}

// TestResources checks that the resources of a manifest are those of the spec, and that a spec
// survives the way to another node.
func TestResources(t *testing.T) {
	m := &Manifest{Name: "math"}
	if err := m.read([]byte(`{"tasks": {"f": {"cpu": 0.5, "memory": "4GB", "gpu": 2, "where": {"zone": "eu"}}}}`)); err != nil {
		t.Fatal(err)
	}
	specs, err := m.Specs()
	if err != nil {
		t.Fatal(err)
	}
	want := Resources{CPU: 0.5, Memory: 4e9, GPU: 2, Where: map[string]string{"zone": "eu"}}
	if !reflect.DeepEqual(specs[0].Resources, want) {
		t.Errorf("got %+v, want %+v", specs[0].Resources, want)
	}
	text, err := json.Marshal(specs[0])
	if err != nil {
		t.Fatal(err)
	}
	var got Spec
	if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual(got.Resources, want) {
		t.Errorf("%s: got %+v, %v", text, got.Resources, err)
	}
}
