package manual

import (
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

var (
	fenced      = regexp.MustCompile("(?ms)^ *```.*?^ *```$")
	linkTarget  = regexp.MustCompile(`\]\(([^)#\s]*)(?:#([^)\s]*))?\)`)
	pageName    = regexp.MustCompile(`([\w./:-]*\w\.md)\b(?:#([\w-]+))?`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor = regexp.MustCompile(`[^\p{L}\p{N} _-]`)
)

// TestLinks checks that every relative link in our documents leads to a file, and to a heading if it
// names one.
func TestLinks(t *testing.T) {
	known := headings{}
	for _, page := range files(t, ".md") {
		for _, link := range linkTarget.FindAllStringSubmatch(fenced.ReplaceAllString(read(t, page), ""), -1) {
			target := link[1]
			if strings.Contains(target, "://") || strings.HasSuffix(page, "site/docs/description.md") ||
				strings.HasSuffix(target, "../releases") {
				continue // served by a node, or by the host of the repository
			}
			file := page
			if target != "" {
				file = path.Join(path.Dir(page), target)
			}
			if err := known.checkTarget(t, file, link[2]); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}

// TestPagesInCode checks the pages that are named in error messages, help texts, the dashboard,
// templates, comments and the files for deployment.
func TestPagesInCode(t *testing.T) {
	sources := files(t, ".go", ".proto", ".py", ".pyi", ".js", ".html", ".tmpl", ".sh", ".yml", ".yaml", ".json", ".toml",
		".service", ".conf", ".txt", "Makefile", "Dockerfile", "Caddyfile")
	found, known := 0, headings{}
	for _, source := range sources {
		if name := path.Base(source); name == "python_page.py" || name == "task-options.md.tmpl" {
			continue // TestLinks checks the pages that are made from these
		}
		isTest := strings.HasSuffix(source, "_test.go") || strings.Contains(source, "/tests/")
		for line := range strings.Lines(read(t, source)) {
			if !strings.Contains(line, ".md") {
				continue // the expression is slow
			}
			if text := strings.TrimSpace(line); isTest && !strings.HasPrefix(text, "//") && !strings.HasPrefix(text, "#") {
				continue // tests make up files, and fail by themselves if they read a page that is gone
			}
			for _, name := range pageName.FindAllStringSubmatch(line, -1) {
				if strings.Contains(name[1], "://") || strings.HasPrefix(name[1], "/") {
					continue // on another site, or below a variable
				}
				found++
				err := known.checkTarget(t, name[1], name[2])
				if err != nil && known.checkTarget(t, path.Join(path.Dir(source), name[1]), name[2]) != nil {
					t.Errorf("%s: %v", source, err)
				}
			}
		}
	}
	if found < 10 {
		t.Errorf("found %d names of pages, want at least 10", found)
	}
}

// headings has the anchors of the pages that were read, by path.
type headings map[string][]string

// checkTarget checks that a file of the repository exists, and has the anchor unless that is empty.
func (h headings) checkTarget(t *testing.T, file, anchor string) error {
	t.Helper()
	if _, err := os.Stat(filepath.Join(harness.Repository(t), file)); err != nil {
		return fmt.Errorf("%s does not exist", file)
	}
	if anchor != "" && h[file] == nil {
		h[file] = anchors(read(t, file))
	}
	if anchor != "" && !slices.Contains(h[file], anchor) {
		return fmt.Errorf("%s has no heading #%s", file, anchor)
	}
	return nil
}

// anchors returns the anchors of a page's headings.
func anchors(page string) (all []string) {
	for _, m := range heading.FindAllStringSubmatch(fenced.ReplaceAllString(page, ""), -1) {
		all = append(all, anchorOf(m[1]))
	}
	return all
}

// anchorOf returns the anchor of a heading, as GitHub makes it.
func anchorOf(heading string) string {
	return strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}
