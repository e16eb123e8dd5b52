package tasks

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Files stores the files that tasks take and return.
type Files interface {
	// Upload stores what it reads from r. The author of commands in ctx may then refer to the file.
	Upload(ctx context.Context, r io.Reader) (*fsm.Blob, error)
	// FindFile returns the size of a file that a user may refer to: they have uploaded it, or a task
	// refers to it whose owner mayUse accepts. Otherwise, it returns fsm.ErrNotFound.
	FindFile(ctx context.Context, digest [32]byte, user string, mayUse func(owner string) bool) (int64, error)
	// OpenFile opens a file. It returns fsm.ErrNoBlob if no reachable node has it.
	OpenFile(ctx context.Context, b *fsm.Blob) (io.ReadSeekCloser, error)
}

// FileSizeChecker is an optional part of Files. Without it, a file is refused when too much of it has arrived.
type FileSizeChecker interface {
	// CheckSize returns the error of Upload for a file that is too large, or nil.
	CheckSize(size int64) error
}

// roomMaker is an optional part of Files. Without it, an upload that exceeds the quota is refused.
type roomMaker interface {
	// MakeRoom returns an error if a file does not fit into the quota. With mayWait, that may be one after
	// which clients try again.
	MakeRoom(ctx context.Context, size int64, mayWait bool) error
}

// minSendTime is how long a client may take to read a file, plus a second per 64 KiB.
const minSendTime = time.Minute

const sendAgain = "Send the file again: repeating the request is safe."

// upload is POST /files. Repeating it is safe: the same content is stored once.
func (a *API) upload(c *rest.Call) (any, error) {
	if files, ok := a.Files.(FileSizeChecker); ok {
		if err := files.CheckSize(c.Request.ContentLength); err != nil {
			return nil, c.RefuseUpload(problem.OfWrite(err))
		}
	}
	if c.Server.IsLight() {
		return a.passUpload(c)
	}
	if c.TokenProblem != nil { // otherwise the file would belong to nobody, and the task could not use it
		return nil, c.TokenProblem
	}
	name := taskpacks.CleanFileName(c.Query.Get("name"))
	mediaType := taskpacks.CleanMediaType(c.Request.Header.Get("Content-Type"), name)
	mediaType, mark := markFor(mediaType)
	mayWait := false
	if files, ok := a.Files.(roomMaker); ok && c.Request.ContentLength >= 0 {
		mayWait = mediaType == taskpacks.ValueType
		if err := files.MakeRoom(c.WriteContext(), c.Request.ContentLength, mayWait); err != nil {
			return nil, c.RefuseUpload(problem.OfChange(err, sendAgain))
		}
	}

	b, err := a.store(c, name, mediaType, mark)
	return uploaded(&fsm.File{Blob: b, Name: name, Type: mediaType}, err, mayWait)
}

// uploaded returns the answer to an upload that has ended with err.
func uploaded(f *fsm.File, err error, mayWait bool) (any, error) {
	if mayWait && problem.CodeOf(err) == wire.CodeUploadQuota {
		return nil, problem.New(wire.CodeTooMany, "Another upload has taken the room in the quota. "+sendAgain)
	}
	if err != nil {
		return nil, problem.OfChange(err, sendAgain)
	}
	return newFileView(f), nil
}

// passUpload passes a file on. If its size is not known yet, it applies this node's limit on the way.
func (a *API) passUpload(c *rest.Call) (any, error) {
	files, ok := a.Files.(FileSizeChecker)
	if !ok || c.Request.ContentLength >= 0 {
		return c.PassOn(nil)
	}
	request, body := c.Request, &checkedBody{ReadCloser: c.Request.Body, limit: files}
	c.Request = request.WithContext(request.Context()) // a copy, because net/http still needs its own body
	c.Request.Body = body
	v, err := c.PassOn(nil)
	if c.Request = request; err != nil && body.refused != nil {
		return nil, problem.OfWrite(body.refused)
	}
	return v, err
}

// checkedBody fails as soon as a file is too large.
type checkedBody struct {
	io.ReadCloser
	limit   FileSizeChecker
	size    int64
	refused error
}

func (b *checkedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.size += int64(n)
	if b.refused = b.limit.CheckSize(b.size); b.refused != nil {
		return 0, b.refused
	}
	return n, err
}

func newFileView(f *fsm.File) wire.File {
	return wire.File{SHA256: hex.EncodeToString(f.Blob.Digest), Name: f.Name, Size: f.Blob.Size, Type: f.Type}
}

// file is GET /files/:sha256.
func (a *API) file(c *rest.Call) (any, error) {
	ref := taskpacks.File{Digest: c.Param("sha256")}
	digest, _ := ref.SHA256()
	if files, ok := a.Files.(ephemeralFiles); c.Server.IsLight() && !(ok && files.Holds(digest)) {
		return c.PassOn(nil)
	}
	size, p := a.Rules.For(&c.Sender).FindFile(c.Request.Context(), digest)
	if p != nil {
		if p.Err == nil {
			p.Code = wire.CodeNotFound
		}
		return nil, p
	}
	return a.serveFile(c, &fsm.File{Blob: &fsm.Blob{Digest: digest[:], Size: size}, Name: "file"})
}

// taskFiles is GET /task/:id/files.
func (a *API) taskFiles(c *rest.Call) (any, error) {
	t, result, err := a.resultFiles(c)
	if err != nil {
		return nil, err
	}
	list, first := wire.TaskFileList{Files: []wire.TaskFile{}}, map[string]*fsm.File{}
	for _, f := range slices.Backward(slices.Concat(result, t.Files)) {
		first[f.Name] = f
	}
	add := func(in string, files []*fsm.File) {
		for _, f := range files {
			name := f.Name
			if first[name] != f { // another one has the same name
				name = hex.EncodeToString(f.Blob.Digest)
			}
			link := "/task/" + url.PathEscape(t.ID()) + "/files/" + url.PathEscape(name)
			list.Files = append(list.Files, wire.TaskFile{File: newFileView(f), In: in, URL: link})
		}
	}
	add("result", result)
	add("args", t.Files)
	return list, nil
}

// taskFile is GET /task/:id/files/:name. The name may also be the SHA-256 of the file.
func (a *API) taskFile(c *rest.Call) (any, error) {
	t, result, err := a.resultFiles(c)
	if err != nil {
		return nil, err
	}
	name := c.Param("name")
	f := findFile(slices.Concat(result, t.Files), name)
	if f == nil {
		return nil, problem.New(wire.CodeNotFound, "The task has no file "+name+". GET /task/"+t.ID()+
			"/files lists its files.")
	}
	return a.serveFile(c, f)
}

// resultFiles returns the task in the path, and the files in its result. The result of a step with parts has those
// of the parts.
func (a *API) resultFiles(c *rest.Call) (t *fsm.Task, files []*fsm.File, err error) {
	id := c.Param("id")
	if t, err = Visible(c, a.Tasks, id); err == nil && a.mayLackFiles(c, t) {
		t, err = visibleWith(c, a.Tasks, id, rest.Linearizable)
	}
	if t.GetProgram() {
		return t, programFiles(t), err
	}
	if err != nil || t.Parts == nil {
		return t, t.GetResultFiles(), err
	}
	for i := range t.Parts.Total {
		part, err := a.Workflows.Part(t, i)
		if err != nil {
			return nil, nil, err
		}
		files = append(files, part.GetResultFiles()...)
	}
	return t, files, nil
}

// mayLackFiles reports whether this node must catch up before it answers a request for the files of a task.
// Another node may already have told the caller that the task is finished.
func (a *API) mayLackFiles(c *rest.Call, t *fsm.Task) bool {
	name := c.Param("name")
	switch {
	case slices.ContainsFunc(t.Files, func(f *fsm.File) bool { return hex.EncodeToString(f.Blob.Digest) == name }):
		return false // unlike a name, a digest cannot mean another file later
	case t.Parts != nil: // t may come from the leader, but its parts are read here
		t, _ = a.Tasks.Task(c.Request.Context(), t.ID(), rest.Stale)
	}
	return !t.GetStatus().Final()
}

// findFile returns the first file with a name or a SHA-256, nil if there is none.
func findFile(files []*fsm.File, name string) *fsm.File {
	for _, f := range files {
		if f.Name == name || hex.EncodeToString(f.Blob.Digest) == name {
			return f
		}
	}
	return nil
}

// filePolicy stops browsers from running scripts in a file, and from treating the file as a page of
// the API. It may contain anything, because anyone who may submit tasks can create files.
const filePolicy = "sandbox; default-src 'none'; img-src 'self' data:; media-src 'self'; style-src 'unsafe-inline'"

// inlineTypes are the types that browsers show instead of saving the file.
var inlineTypes = []string{
	"image/avif", "image/gif", "image/jpeg", "image/png", "image/webp", "text/csv", "text/markdown", "text/plain",
}

// isPageCode reports whether browsers accept files of this type as scripts or style sheets. The
// dashboard may load scripts from any path of this node, so files of tasks must not have such a
// type.
func isPageCode(contentType string) bool {
	return strings.Contains(contentType, "script") || contentType == "text/css"
}

// serveFile answers with a file, or with the parts of it that a Range header asks for.
func (a *API) serveFile(c *rest.Call, f *fsm.File) (any, error) {
	ctx, cancel := c.ContextFor(f.Blob.Size)
	defer cancel()
	content, err := a.open(ctx, f.Blob, c.Header())
	if err != nil {
		return nil, err
	}
	defer content.Close()
	serveContent(c, f, content)
	return nil, nil
}

// serveContent is serveFile for an open file. No browser runs it as a part of the dashboard.
func serveContent(c *rest.Call, f *fsm.File, content io.ReadSeeker) {
	disposition, contentType := "attachment", f.Type
	if slices.Contains(inlineTypes, f.Type) {
		disposition = "inline"
	}
	if contentType == "" || isPageCode(contentType) {
		contentType = "application/octet-stream"
	}
	if strings.HasPrefix(contentType, "text/") {
		contentType += "; charset=utf-8"
	}
	h := c.Header()
	h["Content-Type"] = []string{contentType}
	h["Content-Disposition"] = []string{mime.FormatMediaType(disposition, map[string]string{"filename": f.Name})}
	h["X-Content-Type-Options"] = rest.NoSniff
	h["Content-Security-Policy"] = []string{filePolicy}
	h["Cache-Control"] = []string{"private, no-cache"}
	h["Etag"] = []string{fmt.Sprintf(`"%x"`, f.Blob.Digest)}
	c.ExtendDeadline(minSendTime + time.Duration(f.Blob.Size>>16)*time.Second)
	http.ServeContent(c, c.Request, "", time.Time{}, content)
}

// maxStaying is how many bytes of an Executor's args or result may stay.
const maxStaying = 8 << 10

// deleteFiles is POST /tasks/files/delete. It skips the tasks that do not exist for the caller, or must keep their
// files, so repeating it is safe.
func (a *API) deleteFiles(c *rest.Call) (any, error) {
	if c.TokenProblem != nil {
		return nil, c.TokenProblem
	}
	var body wire.FilesToDelete
	if err := c.ReadStruct(&body); err != nil {
		return nil, err
	}
	if len(body.IDs) == 0 || len(body.IDs) > fsm.MaxFilesDelete {
		return nil, problem.Newf(wire.CodeBadRequest, "Send from 1 to %d ids.", fsm.MaxFilesDelete)
	}
	cmd, consistency := new(fsm.FilesDelete), rest.Linearizable
	for _, id := range body.IDs {
		t, err := a.Tasks.Task(c.Context(), id, consistency)
		consistency = rest.Stale // the first read has waited for the newest state
		if err != nil && !errors.Is(err, fsm.ErrNotFound) {
			return nil, err
		}
		if err != nil || !c.MaySee(t) {
			continue
		}
		stays := &fsm.TaskRest{Id: id}
		// A custom id may name another task by the time of the change.
		if t.CustomId == "" && a.Rules.RunsCode(t.Type, t.Release) {
			stays.Args, stays.Result = a.withoutData(c, t.Args, t.ArgsBlob), a.withoutData(c, t.Result, t.ResultBlob)
		}
		if !stays.Shrinks(t) {
			continue
		}
		if p := mayChangeTask(c, t, "delete"); p != nil {
			return nil, p
		}
		cmd.Tasks = append(cmd.Tasks, stays)
	}
	if len(cmd.Tasks) == 0 {
		return wire.FilesDeleted{}, nil
	}
	if a.Do == nil {
		return nil, problem.OfWrite(fsm.ErrUpgradeNeeded)
	}
	out, err := a.Do(c.WriteContext(), &fsm.Command{Kind: &fsm.Command_FilesDelete{FilesDelete: cmd}})
	if err != nil {
		return nil, problem.OfChange(err, repeatIt)
	}
	return wire.FilesDeleted{Tasks: int(out.Count)}, nil
}

// withoutData returns the args or the result of an Executor's task without "data", its last member, which has the
// pickles. The preview stays. It returns nil for small or other values, and for one that it cannot read.
func (a *API) withoutData(c *rest.Call, value []byte, blob *fsm.Blob) []byte {
	if blob == nil && len(value) <= maxStaying {
		return nil
	}
	if blob != nil {
		r, err := a.Tasks.Blob(c.Context(), blob)
		if err != nil {
			return nil // it stays until the task goes
		}
		defer r.Close()
		value, _ = io.ReadAll(io.LimitReader(r, maxStaying))
	}
	preview, _, hasData := bytes.Cut(value[:min(len(value), maxStaying)], []byte(`,"data":`))
	if value = slices.Concat(preview, []byte("}")); !hasData || !json.Valid(value) {
		return nil
	}
	return value
}
