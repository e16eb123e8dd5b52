package site

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"io"
	"io/fs"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/swaggest/swgui/v5/static"

	"pytasks/httpapi/internal/rest"
)

// pagePolicy lets a page load files from this node, send requests to it, and show images that are
// part of its files. Everything else is forbidden.
const pagePolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; " +
	"connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// docsPage is GET /docs.
func docsPage(c *rest.Call) (any, error) { return sendPage(c, docsFiles()["index.html"], pagePolicy) }

// sendPage answers with an HTML page. policy is its Content-Security-Policy.
func sendPage(c *rest.Call, f *file, policy string) (any, error) {
	h := c.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("Referrer-Policy", "no-referrer")
	return sendFile(c, f)
}

// docsFile is GET /docs/:file.
func docsFile(c *rest.Call) (any, error) {
	f := docsFiles()[c.Param("file")]
	if f == nil {
		return nil, rest.ErrNoPath
	}
	return sendFile(c, f)
}

//go:embed docs/index.html docs/start.js docs/start.css
var docsFS embed.FS

// docsFiles returns the files of the documentation page by name: our own, and those of Swagger UI.
var docsFiles = sync.OnceValue(func() map[string]*file {
	files := map[string]*file{}
	for _, name := range []string{"index.html", "start.js", "start.css"} {
		files[name] = newFile(must(docsFS.ReadFile("docs/"+name)), contentTypeOf(name))
	}
	for _, name := range []string{"swagger-ui.css", "swagger-ui-bundle.js"} {
		zipped := must(static.FS.ReadFile(name + ".gz"))
		plain := must(Unzip(zipped))
		files[name] = &file{contentType: contentTypeOf(name), plain: plain, zipped: func() []byte { return zipped }, etag: etagOf(plain)}
	}
	files["favicon.png"] = newFile(must(static.FS.ReadFile("favicon-32x32.png")), contentTypeOf("favicon.png"))
	return files
})

func Unzip(zipped []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(zipped))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(r)
}

// contentTypeOf returns the content type of a file. It does not use package mime, whose tables
// differ between machines.
func contentTypeOf(name string) []string {
	switch path.Ext(name) {
	case ".html":
		return rest.TypeHTML
	case ".css":
		return []string{"text/css; charset=utf-8"}
	case ".js":
		return []string{"text/javascript; charset=utf-8"}
	case ".svg":
		return []string{"image/svg+xml"}
	}
	return []string{"image/png"}
}

// file is an answer that is the same for many requests.
type file struct {
	contentType []string
	plain       []byte
	zipped      func() []byte // compresses plain with gzip, once. Most wheels are never downloaded.
	etag        []string      // a weak one, because plain and zipped share it
}

func newFile(plain []byte, contentType []string) *file {
	zipped := sync.OnceValue(func() []byte {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		w.Write(plain) // never fails, as b is in memory
		w.Close()
		return b.Bytes()
	})
	return &file{contentType: contentType, plain: plain, zipped: zipped, etag: etagOf(plain)}
}

func etagOf(plain []byte) []string {
	sum := sha256.Sum256(plain)
	return []string{`W/"` + base64.RawURLEncoding.EncodeToString(sum[:12]) + `"`}
}

// matches reports whether an If-None-Match header contains the ETag of the file.
func (f *file) matches(ifNoneMatch string) bool {
	for tag := range strings.SplitSeq(ifNoneMatch, ",") {
		tag = strings.TrimSpace(tag)
		if tag == "*" || tag != "" && strings.TrimPrefix(tag, "W/") == strings.TrimPrefix(f.etag[0], "W/") {
			return true
		}
	}
	return false
}

// acceptsGzip reads an Accept-Encoding header.
func acceptsGzip(header string) bool {
	for part := range strings.SplitSeq(header, ",") {
		name, weight, _ := strings.Cut(part, ";")
		if strings.TrimSpace(name) == "gzip" {
			q := strings.TrimRight(strings.ReplaceAll(weight, " ", ""), "0")
			return q != "q=" && q != "q=0."
		}
	}
	return false
}

var (
	noCache  = []string{"no-cache"} // browsers may store the file, but must ask whether it has changed
	typeGzip = []string{"gzip"}
)

// sendFile answers with a file, or with 304 if the client has it already. Unless the handler has
// set another Cache-Control, browsers ask each time whether the file has changed.
func sendFile(c *rest.Call, f *file) (any, error) {
	h := c.Header()
	if h["Cache-Control"] == nil {
		h["Cache-Control"] = noCache
	}
	h["Etag"] = f.etag
	h.Add("Vary", "Accept-Encoding")
	if f.matches(c.Request.Header.Get("If-None-Match")) {
		c.WriteHeader(http.StatusNotModified)
		return nil, nil
	}
	body := f.plain
	if acceptsGzip(c.Request.Header.Get("Accept-Encoding")) {
		h["Content-Encoding"] = typeGzip
		body = f.zipped()
	}
	return c.Raw(http.StatusOK, f.contentType, body), nil
}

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
	err := fs.WalkDir(dashboardFS, "dashboard", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		content, err := dashboardFS.ReadFile(path)
		name := strings.TrimPrefix(path, "dashboard/")
		d.files[name] = newFile(content, contentTypeOf(name))
		tags = append(tags, d.files[name].etag[0])
		return err
	})
	if err != nil {
		panic(err) // the files are part of the program
	}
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

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // the files are part of the program
	}
	return v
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
