package site

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"sync"

	"pytasks/httpapi/internal/rest"
)

//go:embed dashboard
var dashboardFS embed.FS

// dashboardFiles are the dashboard's files by path, such as lib/dom.js. The page itself is
// index.html.
type dashboardFiles struct {
	files   map[string]*file
	Version string // changes with the content of any file; part of the URLs
	policy  string // Content-Security-Policy of the page: also allows its one inline script
}

// importedModule matches the import of a module in lib.
var importedModule = regexp.MustCompile(`(?:import|from) "\.{1,2}/(?:lib/)?(\w+\.js)"`)

var inlineScript = regexp.MustCompile(`(?s)<script>(.*?)</script>`)

// loadDashboard reads the embedded files. It lists all modules that the overview needs in
// index.html, so that browsers load them at the same time and not one after the other.
var loadDashboard = sync.OnceValue(func() *dashboardFiles {
	d := &dashboardFiles{files: map[string]*file{}}
	var tags, modules []string
	must(fs.WalkDir(dashboardFS, "dashboard", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := dashboardFS.ReadFile(path)
		name := strings.TrimPrefix(path, "dashboard/")
		d.files[name] = newFile(content, contentTypeOf(name))
		tags = append(tags, d.files[name].etag[0])
		return err
	}))
	for next := []string{"main.js", "pages/overview.js"}; len(next) > 0; next = next[1:] {
		for _, m := range importedModule.FindAllSubmatch(d.files[next[0]].plain, -1) {
			tag := `<link rel="modulepreload" href="ui/VERSION/lib/` + string(m[1]) + `">`
			if !slices.Contains(modules, tag) {
				modules, next = append(modules, tag), append(next, "lib/"+string(m[1]))
			}
		}
	}
	d.Version = strings.Trim(etagOf([]byte(strings.Join(tags, " ")))[0], `W/"`)
	slices.Sort(modules)
	page := d.files["index.html"].plain
	page = bytes.ReplaceAll(page, []byte("<!-- modules -->"), []byte(strings.Join(modules, "\n")))
	page = bytes.ReplaceAll(page, []byte("VERSION"), []byte(d.Version))
	d.files["index.html"] = newFile(page, rest.TypeHTML)
	hash := sha256.Sum256(inlineScript.FindSubmatch(page)[1])
	d.policy = strings.Replace(pagePolicy, "script-src 'self'",
		"script-src 'self' 'sha256-"+base64.StdEncoding.EncodeToString(hash[:])+"'", 1)
	return d
})

func must(err error) {
	if err != nil {
		panic(err) // the files are part of the program
	}
}

// dashboardPage is GET /.
func dashboardPage(c *rest.Call) (any, error) {
	d := loadDashboard()
	return sendPage(c, d.files["index.html"], d.policy)
}

var forever = []string{"public, max-age=31536000, immutable"}

// dashboardFile is GET /ui/:version/*file. During an upgrade, a page may come from one node and its
// files from another node with a different version. Browsers must not cache those forever.
func dashboardFile(c *rest.Call) (any, error) {
	d := loadDashboard()
	f := d.files[strings.TrimPrefix(c.Param("file"), "/")]
	if f == nil {
		return nil, rest.ErrNoPath
	}
	if c.Param("version") == d.Version {
		c.Header()["Cache-Control"] = forever
	}
	return sendFile(c, f)
}
