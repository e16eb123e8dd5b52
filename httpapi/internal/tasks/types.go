package tasks

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"strconv"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/internal/jsonbuf"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/taskpacks"
)

// listTypes is GET /tasks. With ?fields=meta, it lists only the types that the caller may submit.
func (a *API) listTypes(c *rest.Call) (any, error) {
	fields, pattern := c.Query.Get("fields"), c.Query.Get("type")
	withMeta := fields == "meta"
	switch {
	case fields != "" && !withMeta:
		return nil, problem.BadRequest("fields must be meta; all other fields are always included")
	case withMeta && c.TokenProblem != nil: // otherwise, types would seem to be missing
		return nil, c.TokenProblem
	case withMeta:
		c.CatchUp() // clients ask when another node has told them of a new release
	}
	b := append(c.Buf[:0], '{')
	for _, spec := range a.Catalog.Specs() {
		if pattern != "" && !fsm.MatchesType(spec.Name, pattern) || withMeta && !maySubmit(c, spec) {
			continue
		}
		b = jsonbuf.Comma(b, len(b) > 1)
		b = appendType(b, spec)
		if withMeta {
			b = a.appendMeta(b, spec.Name)
		}
		b = append(b, '}')
	}
	b = append(b, '}')
	sum := sha256.Sum256(b)
	etag := fmt.Sprintf(`"%x"`, sum[:12])
	c.Header().Set("ETag", etag)
	if strings.Contains(c.Request.Header.Get("If-None-Match"), etag) {
		c.WriteHeader(http.StatusNotModified)
		return nil, nil
	}
	return c.JSON(http.StatusOK, b), nil
}

func maySubmit(c *rest.Call, spec *taskpacks.Spec) bool {
	if spec.Protected {
		return c.Caller.MayRun(spec.Name)
	}
	return c.Caller.MaySubmit(spec.Name)
}

// appendType writes the name of a task type and its description, without the closing brace.
func appendType(b []byte, spec *taskpacks.Spec) []byte {
	b = jsonbuf.String(b, spec.Name)
	b = append(b, `:{"require_authorization":`...)
	b = strconv.AppendBool(b, spec.Protected || spec.RunsCode)
	b = append(b, `,"args":{`...)
	for j := range spec.Params {
		b = jsonbuf.Comma(b, j > 0)
		b = jsonbuf.String(b, spec.Params[j].Name)
		b = append(b, ':')
		b = jsonbuf.String(b, spec.Params[j].Type.String())
	}
	b = append(b, '}')
	if spec.Returns != nil {
		b = jsonbuf.String(append(b, `,"returns":`...), spec.Returns.String())
	}
	return b
}

// appendMeta writes the fields of ?fields=meta. It reads the spec again, so that the meta is that of the release.
func (a *API) appendMeta(b []byte, taskType string) []byte {
	spec, release, ok := a.Catalog.Spec(taskType)
	if !ok || spec == nil {
		return b
	}
	b = jsonbuf.TextField(b, "release", release)
	b = jsonbuf.Flag(b, "runs_code", spec.RunsCode)
	if len(spec.Meta) > 0 {
		b = append(append(b, `,"meta":`...), spec.Meta...)
	}
	return b
}

// releaseOfMeta returns the current release of a task type that has meta, otherwise "". The answers to
// submissions include it, so that clients which keep the meta need not ask whether it has changed.
func (a *API) releaseOfMeta(taskType string) string {
	if spec, release, ok := a.Catalog.Spec(taskType); ok && len(spec.Meta) > 0 {
		return release
	}
	return ""
}

// appendReleases writes releaseOfMeta for each pack in a batch.
func (a *API) appendReleases(b []byte, tasks []*fsm.NewTask) []byte {
	var packs map[string]bool
	for i, n := range tasks {
		if i > 0 && n.Type == tasks[i-1].Type {
			continue
		}
		pack, release := fsm.PackOf(n.Type), a.releaseOfMeta(n.Type)
		switch {
		case release == "" || packs[pack]:
			continue
		case packs == nil:
			b, packs = append(b, `,"releases":{`...), map[string]bool{}
		default:
			b = append(b, ',')
		}
		b, packs[pack] = jsonbuf.String(append(jsonbuf.String(b, pack), ':'), release), true
	}
	if packs != nil {
		b = append(b, '}')
	}
	return b
}
