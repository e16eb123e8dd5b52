package process

import (
	"slices"
	"testing"
)

func TestLostFilesOfAProgram(t *testing.T) {
	h, err := New(Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer h.Close()
	const script = `cd; mkdir results empty .config; touch results/model a .config/b results/.c "$TMPDIR/d"; ln -s a link`
	out, err := h.RunOnce(t.Context(), Program{Argv: []string{"/bin/sh", "-c", script}, NamesLost: true}, nil)
	if want := []string{"~/a", "~/results/model"}; err != nil || !slices.Equal(out.Lost, want) {
		t.Errorf("got %q, %v, want %q", out.Lost, err, want)
	}
}
