package packs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
	"pytasks/taskpacks/rawjson"
)

const (
	// packTransferTimeout is how long the archive of a pack may take to arrive.
	packTransferTimeout = 10 * time.Minute
	// packRemoveTimeout is how long removing a pack may take.
	packRemoveTimeout = 10 * time.Minute
)

// Packs are the task packs of the cluster: those that are compiled into the nodes' program, and
// those that were installed. Errors carry codes. A *PackError means that the pack itself is broken.
type Packs interface {
	// List returns all packs, sorted by name.
	List() []wire.Pack
	// Release returns a pack as one of its releases defines it. ok is false if it is not installed.
	Release(name, release string) (p wire.Pack, ok bool)
	// Install installs a pack on the whole cluster. It returns when this node can run the pack, a
	// majority has its archive on disk, and the change is committed. The other nodes follow. If ctx
	// ends after the archive was read, Install returns, but the installation continues.
	Install(ctx context.Context, from PackSource) (wire.Pack, error)
	// Use runs new tasks on another release of a pack. An empty release means the previous one.
	Use(ctx context.Context, name, release string) (wire.Pack, error)
	// Remove removes a release of a pack, or the whole pack if release is empty. If unfinished
	// tasks need it, Remove returns an error; with force, these tasks fail instead.
	Remove(ctx context.Context, name, release string, force bool) error
}

// archiveOpener is an optional part of Packs. Without it, nobody can download a release.
type archiveOpener interface {
	// OpenArchive opens the archive of a release. It fetches it from another node if necessary.
	OpenArchive(ctx context.Context, name, release string) (io.ReadSeekCloser, error)
}

// PackSource says where a pack comes from. One of Archive, URL and Index is set.
type PackSource struct {
	Archive io.Reader // a zip or tar.gz file
	URL     string    // of an archive
	Index   string    // the name of a pack in the indexes that the node knows

	Name   string // overrides the name in the pack, unless empty
	SHA256 string // expected hash of the archive, 64 hexadecimal digits; empty means any

	OnlyScript bool // refuse a pack that is no script
}

// PackError tells the author of a pack what is wrong with it.
type PackError struct {
	Message   string
	Traceback string // if the pack's own code failed
}

// Error returns the message.
func (e *PackError) Error() string { return e.Message }

// Code returns the code for programs.
func (e *PackError) Code() string { return wire.CodeBadPack }

// packWithoutNulls returns the pack with empty lists instead of nil, because JSON would show nil as
// null.
func packWithoutNulls(p wire.Pack) wire.Pack {
	p.Tasks, p.Nodes = rest.NotNil(p.Tasks), rest.NotNil(p.Nodes)
	return p
}

// withoutSenders hides who has installed the releases of a pack, unless the caller may read their code.
func withoutSenders(c *rest.Call, p wire.Pack) wire.Pack {
	if !c.Caller.May(auth.PacksWrite) {
		p.Releases = slices.Clone(p.Releases)
		for i := range p.Releases {
			p.Releases[i].InstalledBy = ""
		}
	}
	return p
}

// packs is GET /packs.
func (a *API) packs(c *rest.Call) (any, error) {
	list := []wire.Pack{}
	for _, p := range a.Packs.List() {
		list = append(list, packWithoutNulls(withoutSenders(c, p)))
	}
	return wire.PackList{Packs: list}, nil
}

// pack is GET /packs/:name. Callers who may submit tasks see the task types. Only callers who may
// read everything see the rest.
func (a *API) pack(c *rest.Call) (any, error) {
	name, release := c.Param("name"), c.Query.Get("release")
	p, ok := a.findPack(name, release)
	if !ok && release != "" { // it may have been installed through another node a moment ago
		c.CatchUp()
		p, ok = a.findPack(name, release)
	}
	if !ok {
		return nil, a.noSuchPack(name, release)
	}
	if c.Claims == nil && !c.Caller.May(auth.TasksRead) {
		p.Nodes, p.Releases, p.Packages = nil, nil, nil
	}
	return packWithoutNulls(withoutSenders(c, p)), nil
}

// hasRun reports whether a user has sent a script, or queued tasks for it.
func (a *API) hasRun(user, pack, release string) bool {
	return slices.Contains(a.Planner.Pack(pack).FindRelease(release).GetUsers(), user)
}

// archive is GET /packs/:name/releases/:release/archive. It needs the scope packs:write, because code may contain
// secrets. Its holders can replace any installed pack, but a script belongs to those who have run it.
func (a *API) archive(c *rest.Call) (any, error) {
	name, release := c.Param("name"), c.Param("release")
	if taskpacks.IsScript(release) && !c.Caller.May(auth.TasksRead) && !a.hasRun(c.Caller.Sub, name, release) {
		return nil, problem.Forbidden("This is not a script of yours. To read it, you need the `" + auth.TasksRead + "` scope.")
	}
	archives, ok := a.Packs.(archiveOpener)
	if !ok {
		return nil, problem.New(wire.CodeNotFound, "This node does not serve the archives of packs.")
	}
	ctx, cancel := c.ContextFor(a.MaxPack)
	defer cancel()
	content, err := archives.OpenArchive(ctx, name, release)
	if problem.CodeOf(err) == wire.CodeNotFound {
		return nil, a.noSuchPack(name, release)
	}
	if err != nil {
		return nil, err
	}
	defer content.Close()
	h := c.Header()
	h.Set("Content-Type", "application/octet-stream")
	h.Set("Content-Disposition", "attachment")
	h.Set("Cache-Control", "private, no-cache")
	h["X-Content-Type-Options"] = rest.NoSniff
	c.ExtendDeadline(packTransferTimeout)
	http.ServeContent(c, c.Request, "", time.Time{}, content)
	return nil, nil
}

// findPack returns a pack. If release is empty, it is the current one.
func (a *API) findPack(name, release string) (p wire.Pack, ok bool) {
	if release != "" {
		return a.Packs.Release(name, release)
	}
	list := a.Packs.List()
	i := slices.IndexFunc(list, func(p wire.Pack) bool { return p.Name == name })
	if i < 0 {
		return wire.Pack{}, false
	}
	return list[i], true
}

// noSuchPack returns the error for a request about a pack or a release that does not exist, or about a pack that
// is compiled in.
func (a *API) noSuchPack(name, release string) error {
	p, exists := a.findPack(name, "")
	var names []string
	for _, r := range p.Releases {
		names = append(names, r.Release)
	}
	switch {
	case exists && names == nil:
		return problem.Newf(wire.CodeNotFound,
			"The pack %s is compiled into the nodes' program, so it cannot be removed or rolled back.", name)
	case exists && release != "":
		return problem.Newf(wire.CodeNotFound,
			"The pack %s has no release %s. Its releases are %s.", name, release, strings.Join(names, ", "))
	}
	return problem.Newf(wire.CodeNotFound, "There is no pack %s. GET /packs and `pytasks pack ls` list the packs.", name)
}

// installPack is POST /packs.
func (a *API) installPack(c *rest.Call) (any, error) {
	q := c.Query
	from := PackSource{Name: q.Get("name"), SHA256: q.Get("sha256"), OnlyScript: c.Task != nil}
	received := make(chan struct{})
	bodyEnded := sync.OnceFunc(func() { close(received) })
	if isArchive(c.Request.Header.Get("Content-Type")) {
		if c.Request.ContentLength > a.MaxPack {
			return nil, c.RefuseUpload(a.failPack(&http.MaxBytesError{Limit: a.MaxPack}, "", ""))
		}
		err := http.NewResponseController(c.Writer).SetReadDeadline(time.Now().Add(packTransferTimeout))
		if err != nil && !errors.Is(err, http.ErrNotSupported) {
			return nil, err
		}
		from.Archive = endReader{http.MaxBytesReader(c.Writer, c.Request.Body, a.MaxPack), bodyEnded}
	} else if from.OnlyScript {
		return nil, problem.Forbidden(rest.OnlyScripts)
	} else if err := readPackSource(c, &from); err != nil {
		return nil, err
	} else {
		bodyEnded()
	}
	_ = http.NewResponseController(c.Writer).SetWriteDeadline(time.Time{}) // Packs.Install has its own time limit
	ctx, packs := c.WithActor(c.Request.Context()), a.Packs
	var p wire.Pack
	var err error
	c.PulseDuring(received, func() { p, err = packs.Install(ctx, from) })
	c.ExtendDeadline(0)
	if err != nil {
		return nil, a.failPack(err, from.Name, "")
	}
	if !p.Script {
		p.Warnings = slices.Concat(p.Warnings, a.Planner.WarningsFor(p.Name, c.Server.Now()))
	}
	return packWithoutNulls(p), nil
}

// readPackSource reads a JSON body that says where the pack is.
func readPackSource(c *rest.Call, from *PackSource) error {
	const need = `"url" or "name", or the archive as the body, as application/zip or application/gzip`
	c.BodyLimit = rest.MaxAdminBody
	_, object, err := c.ReadObject("url", need, admit.MaxDepth+1)
	if err != nil {
		return err
	}
	fields := map[string]*string{"url": &from.URL, "name": &from.Index, "sha256": &from.SHA256}
	for key, value := range rawjson.Members(object) {
		field := fields[string(key)]
		if field == nil {
			return problem.BadRequest(fmt.Sprintf("unknown field %.80q: send %s", key, need))
		}
		text, ok := rawjson.Text(value)
		if !ok && jsonbuf.IsSet(value) {
			return problem.BadRequest("the field " + string(key) + " must be a string")
		}
		*field = string(text)
	}
	if from.URL == "" && from.Index == "" {
		return problem.BadRequest("the body does not say which pack to install: send " + need)
	}
	if from.URL != "" && from.Index != "" { // with a URL, name is the name to give the pack
		from.Name, from.Index = from.Index, ""
	}
	return nil
}

// archiveTypes are the content types of archives.
var archiveTypes = []string{
	"application/zip", "application/gzip", "application/x-gzip", "application/x-zip-compressed",
	"application/octet-stream",
}

func isArchive(contentType string) bool {
	t, _, err := mime.ParseMediaType(contentType)
	return err == nil && slices.Contains(archiveTypes, t)
}

// rollBackPack is POST /packs/:name/rollback.
func (a *API) rollBackPack(c *rest.Call) (any, error) {
	name, release := c.Param("name"), c.Query.Get("release")
	p, err := a.Packs.Use(c.WriteContext(), name, release)
	if release == "" && problem.InDoubt(err) {
		return nil, problem.Unconfirmed("Ask GET /packs before you try again: a second rollback would undo the first.")
	}
	if err != nil {
		return nil, a.failPack(err, name, release)
	}
	return packWithoutNulls(p), nil
}

// removePack is DELETE /packs/:name.
func (a *API) removePack(c *rest.Call) (any, error) {
	name, release := c.Param("name"), c.Query.Get("release")
	force, err := c.QueryFlag("force")
	if err != nil {
		return nil, err
	}
	c.ExtendDeadline(packRemoveTimeout)
	if err := a.Packs.Remove(c.WithActor(c.Request.Context()), name, release, force); err != nil {
		return nil, a.failPack(err, name, release)
	}
	return wire.Done{Name: name, Status: "removed"}, nil
}

// failPack returns the error for a failed request about a pack.
func (a *API) failPack(err error, name, release string) error {
	if large, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return problem.Newf(wire.CodeTooLarge,
			"The archive is larger than %d bytes, the limit of this node (--max-pack).", large.Limit)
	}
	if broken, ok := errors.AsType[*PackError](err); ok {
		return &problem.Problem{Code: wire.CodeBadPack, Message: broken.Message, Detail: broken.Traceback}
	}
	if problem.CodeOf(err) == wire.CodeNotFound {
		return a.noSuchPack(name, release)
	}
	return problem.OfChange(err, "Ask GET /packs, or try again: repeating the request is safe.")
}

// endReader calls atEnd when its reader has ended.
type endReader struct {
	io.Reader
	atEnd func()
}

func (r endReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err == io.EOF {
		r.atEnd()
	}
	return n, err
}
