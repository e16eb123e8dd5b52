package site

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/python/client"
)

const (
	// latestWheel is a fixed name for the newest package, for programs that do not read the index.
	latestWheel = "pytasks.whl"
	// latestStubs is the file of the package that describes the task types.
	latestStubs = "tasks.pyi"
	// keptClients is how many packages a node still serves after the task types have changed.
	// Installers read the index first, and get the package a moment later.
	keptClients = 4
)

// clientVersion is one package of the Python client.
type clientVersion struct {
	name  string           // of the package
	link  string           // to the package, in HTML
	files map[string]*file // by name
}

// clients makes the packages when they are first requested.
type clients struct {
	catalog admit.Catalog
	program string // the version of this node

	mu      sync.Mutex
	plain   []*clientVersion // without the task types: the current version, then the earlier ones
	typed   []*clientVersion // newest first
	version uint64           // of the catalog when the newest one was made
}

// offered returns the packages in the index, with or without the one that has the task types. The
// first is the one that installers choose.
func (s *clients) offered(types bool) ([]*clientVersion, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.makePlain(); err != nil || !types {
		return s.plain, err
	}
	v, err := s.latestTyped()
	return append([]*clientVersion{v}, s.plain...), err
}

// makePlain sets s.plain. An earlier version has today's code, which runs the programs of every release.
// It is yanked (PEP 592), so installers take it only for a pin, and then show the reason.
func (s *clients) makePlain() error {
	if s.plain != nil {
		return nil
	}
	current := client.Version(s.program)
	var plain []*clientVersion
	for _, version := range append([]string{current}, client.EarlierVersions(s.program)...) {
		wheel, err := client.NewWheelAs(version, nil, 0)
		if err != nil {
			return err
		}
		yanked := ""
		if version != current {
			yanked = fmt.Sprintf(` data-yanked="The cluster was upgraded, so this file contains pytasks %s. `+
				`Change your pin to pytasks==%[1]s."`, current)
		}
		plain = append(plain, newClientVersion(wheel, yanked))
	}
	s.plain = plain
	return nil
}

// latestTyped returns the package with the current task types. The caller holds s.mu.
func (s *clients) latestTyped() (*clientVersion, error) {
	catalog := s.catalog
	version := catalog.Version() // before the specs: see describer
	if s.typed != nil && s.version == version {
		return s.typed[0], nil
	}
	specs := slices.DeleteFunc(slices.Clone(catalog.Specs()), func(spec *taskpacks.Spec) bool {
		_, release, _ := catalog.Spec(spec.Name)
		return spec.IsPattern() || taskpacks.IsScript(release) // scripts change all the time, and their authors have them
	})
	stubs := client.Stubs(specs)
	wheel, err := client.NewWheel(s.program, stubs, catalog.Installed())
	if err != nil {
		return nil, err
	}
	v := newClientVersion(wheel, "")
	v.files[latestStubs] = newFile(stubs, rest.TypeText)
	if s.version = version; s.typed == nil || s.typed[0].name != v.name {
		s.typed = slices.Insert(s.typed, 0, v)
		s.typed = s.typed[:min(len(s.typed), keptClients)]
	}
	return s.typed[0], nil
}

// file returns a file of the client, or nil if no version has it.
func (s *clients) file(name string, types bool) (*file, error) {
	versions, err := s.offered(types)
	if err != nil {
		return nil, err
	}
	if types {
		s.mu.Lock()
		versions = slices.Concat(versions, s.typed)
		s.mu.Unlock()
	}
	for _, v := range versions {
		if f := v.files[name]; f != nil {
			return f, nil
		}
	}
	return nil, nil
}

// newClientVersion returns the files of a wheel. attributes are added to its link.
func newClientVersion(wheel *client.Wheel, attributes string) *clientVersion {
	// The link is relative, because a proxy may add a path.
	link := fmt.Sprintf(`<a href="%s#sha256=%s" data-requires-python="%s"%s>%[1]s</a>`,
		wheel.Name, wheel.SHA256, strings.ReplaceAll(client.Requires, ">", "&gt;"), attributes)
	f := newFile(wheel.Content, rest.TypeBinary)
	return &clientVersion{name: wheel.Name, link: link, files: map[string]*file{wheel.Name: f, latestWheel: f}}
}

// typedWheel matches the name of a package with the task types, which has a build tag.
var typedWheel = regexp.MustCompile(`^pytasks-[^-]+-\d+h`)

func indexPage(link string) *file {
	return newFile([]byte("<!DOCTYPE html>\n<html><head><meta name=\"pypi:repository-version\" content=\"1.0\">"+
		"<title>pytasks</title></head>\n<body>"+link+"</body></html>\n"), rest.TypeHTML)
}

// packageList is GET /simple/.
func packageList(c *rest.Call) (any, error) {
	return sendFile(c, indexPage(`<a href="pytasks/">pytasks</a>`))
}

// packageIndex is GET /simple/pytasks/.
func (a *siteAPI) packageIndex(c *rest.Call) (any, error) {
	types := authorizeInstaller(c) == nil
	if types {
		c.CatchUp() // so that all nodes offer the same version
	}
	versions, err := a.clients.offered(types)
	if err != nil {
		return nil, err
	}
	links := make([]string, len(versions))
	for i, v := range versions {
		links[i] = v.link
	}
	c.Header().Add("Vary", "Authorization")
	return sendFile(c, indexPage(strings.Join(links, "<br>\n")))
}

// packageFile is GET /simple/pytasks/:file.
func (a *siteAPI) packageFile(c *rest.Call) (any, error) {
	name := c.Param("file")
	refused := authorizeInstaller(c)
	types := refused == nil
	isLatest := name == latestWheel || name == latestStubs
	if types && isLatest {
		c.CatchUp()
	}
	f, err := a.clients.file(name, types)
	if f == nil && err == nil && types && !isLatest { // another node may have listed the file already
		c.CatchUp()
		f, err = a.clients.file(name, types)
	}
	switch {
	case err != nil:
		return nil, err
	case f != nil:
		c.Header().Add("Vary", "Authorization")
		return sendFile(c, f)
	case !types && (name == latestStubs || typedWheel.MatchString(name)):
		return nil, refused
	default:
		return nil, problem.New(wire.CodeNotFound,
			"There is no file "+problem.Clipped([]byte(name))+". GET /simple/pytasks/ has a link to the current one.")
	}
}

// authorizeInstaller returns nil if the caller may see the task types. Installers send a token as
// the password of HTTP Basic, because they support nothing else. Callers without a valid token
// still get the client: pip does not show why a node refuses a request, it only says that there is
// no such package.
func authorizeInstaller(c *rest.Call) *problem.Problem {
	if user, password, ok := c.Request.BasicAuth(); ok {
		c.Request.Header["Authorization"] = []string{"Bearer " + cmp.Or(password, user)}
	}
	return c.Authorize(rest.TokenOrSubmit)
}
