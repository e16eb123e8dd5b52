//go:build linux

package up

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/manual"
)

// TestTutorial follows the tutorial on real hosts without Python. In between, it runs the README's program on them.
func TestTutorial(t *testing.T) {
	harness.SkipIfShort(t)
	s := newSite(t)
	for _, name := range []string{"a", "b", "c"} {
		host := s.add(name)
		host.HidePython()
		host.Serve()
	}
	s.laptop.Env = []string{"PIP_NO_INDEX=1", "PIP_FIND_LINKS=/home/ann/wheels"}
	s.writeWheels(filepath.Join(s.laptop.Home, "wheels"))
	s.laptop.Run("sh", "-c", "mkdir tutorial readme; python3 -m venv env && env/bin/pip install pytasks-cluster")

	for _, b := range s.blocksAfter("docs/tutorial.md", "pip install .") {
		switch {
		case b.Text == "python3 trip.py\n" && b.RunBy != "":
			for _, b := range s.blocksAfter("README.md", "pytasks up ") {
				s.follow("readme", b)
			}
			s.hosts["a"].Host.SwitchOff()
		case b.Text == "pytasks node ls\n":
			s.wantNodes("a:failed b c")
		case b.Text == "pytasks up\n":
			s.boot("a", false)
		case strings.HasPrefix(b.Text, "pytasks up "):
			b.Text = strings.TrimSpace(b.Text) + " " + notAGuest
		}
		s.follow("tutorial", b)
	}
	s.wantUntouched("a", "b", "c")
}

// writeWheels writes the wheels that the tutorial installs. The laptop reaches no index.
func (s *site) writeWheels(dir string) {
	for _, args := range [][]string{
		{"-B", "../manual/testdata/haversine_wheel.py", dir},
		{"-B", "testdata/wheel.py", dir, "linux/amd64", "linux/amd64"},
	} {
		if out, err := exec.Command("python3", args...).CombinedOutput(); err != nil {
			s.t.Fatalf("%s: %v\n%s", args[1], err, out)
		}
	}
}

// blocksAfter returns the blocks of a page that readers see after the first one with a text.
func (s *site) blocksAfter(page, text string) []manual.Block {
	blocks, err := manual.Parse(s.read(filepath.Join(harness.Repository(s.t), page)))
	start := slices.IndexFunc(blocks, func(b manual.Block) bool { return strings.Contains(b.Text, text) })
	if err != nil || start < 0 {
		s.t.Fatalf("%s has no block with %q: %v", page, text, err)
	}
	return slices.DeleteFunc(blocks[start+1:], func(b manual.Block) bool { return b.Hidden })
}

// follow writes the file of a block, or runs its commands, in a folder of the laptop.
func (s *site) follow(dir string, b manual.Block) {
	s.t.Helper()
	if b.File != "" {
		s.laptop.Write(dir+"/"+b.File, b.Text, 0o600)
		return
	}
	out := s.laptop.Run("bash", "-ec", fmt.Sprintf(". env/bin/activate; cd %s\n%s", dir, b.Text))
	if s.t.Logf("%s\n%s", b.Text, out); !manual.Shows(b.Output, out) {
		s.t.Fatalf("line %d of the %s shows:\n%s", b.Line, dir, b.Output)
	}
}
