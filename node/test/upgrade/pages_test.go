package upgrade

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// readsSnapshot matches the commands that read the state in a snapshot. That takes the node's own
// program, because a release refuses a cluster level that it does not know.
var readsSnapshot = regexp.MustCompile(`(?m)^pytasks (snapshot (inspect|restore))`)

// TestReleasedPages does what the documents of each release tell a reader to do.
func TestReleasedPages(t *testing.T) {
	if testing.Short() {
		t.Skip("runs in make test-all")
	}
	harness.NeedPython(t)
	forEach(t, stableReleases(), func(t *testing.T, r release) {
		pages := r.testedPages(t)
		forEachPairing(t, r, func(t *testing.T, p pairing) {
			addresses := p.node.PageAddresses()
			for _, page := range slices.Sorted(maps.Keys(pages)) {
				t.Run(page, func(t *testing.T) {
					script, _ := harness.ScriptOf(pages[page])
					script = strings.ReplaceAll(script, "http://127.0.0.1:8080/simple", p.tools.URL+"/simple")
					script = readsSnapshot.ReplaceAllString(script, "'"+p.node.Program+"' $1")
					p.run(t, addresses.Replace(script))
				})
			}
		})
	})
}

// testedPages returns the documents that the release's own TestPages runs, by their paths.
func (r release) testedPages(t *testing.T) map[string]string {
	t.Helper()
	test, err := os.ReadFile(filepath.Join(r.source(t), "node", "test", "deploy", "docs_test.go"))
	must(t, err)
	all, pages := r.documents(t), map[string]string{}
	for _, m := range regexp.MustCompile(`(?m)^\t"(.+\.md)":`).FindAllStringSubmatch(string(test), -1) {
		pages[m[1]] = all[m[1]]
	}
	if len(pages) < 10 {
		t.Fatalf("found only %d pages in the release's docs_test.go", len(pages))
	}
	return pages
}
