package deploy

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

var (
	linkTarget  = regexp.MustCompile(`\]\(([^)#\s]*)(#[^)\s]*)?\)`)
	notInAnchor = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// TestLinks checks that every relative link in our documents leads to a file, and to a heading if it
// names one.
func TestLinks(t *testing.T) {
	root := harness.Repository(t)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (entry.Name() == ".git" || path == filepath.Join(root, "build")):
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".md"):
			return nil
		}
		text, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		for _, link := range linkTarget.FindAllStringSubmatch(string(text), -1) {
			target, anchor := link[1], strings.TrimPrefix(link[2], "#")
			if strings.Contains(target, "://") || strings.HasPrefix(target, "/") ||
				strings.HasSuffix(target, "../releases") {
				continue // served by a node, or by the host of the repository
			}
			file := path
			if target != "" {
				file = filepath.Join(filepath.Dir(path), target)
			}
			if _, err := os.Stat(file); err != nil {
				t.Errorf("%s links to %s: %v", path, target, err)
			} else if anchor != "" && !hasHeading(t, file, anchor) {
				t.Errorf("%s links to %s#%s, which has no such heading", path, target, anchor)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// hasHeading reports whether a document has a heading with an anchor, as GitHub makes them.
func hasHeading(t *testing.T, file, anchor string) bool {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, line := range strings.Split(string(text), "\n") {
		if heading, ok := strings.CutPrefix(strings.TrimLeft(line, "#"), " "); ok && strings.HasPrefix(line, "#") {
			if strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-") == anchor {
				return true
			}
		}
	}
	return false
}
