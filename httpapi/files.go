package httpapi

import (
	"context"
	"encoding/hex"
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

const (
	// uploadIdleTimeout is how long a client may take to send the next part of a file.
	uploadIdleTimeout = time.Minute
	// maxDiscard is how long a node receives the rest of a refused upload.
	maxDiscard = time.Minute
	// maxUpload is how long an upload may take in total.
	maxUpload = 24 * time.Hour
)

// upload is POST /files. Repeating it is safe: the same content is stored once.
func (c *call) upload() (any, error) {
	if files, ok := c.api.Files.(FileSizeChecker); ok {
		if err := files.CheckSize(c.r.ContentLength); err != nil {
			return nil, c.refuseUpload(ofWrite(err))
		}
	}
	if c.tokenProblem != nil { // otherwise the file would belong to nobody, and the task could not use it
		return nil, c.tokenProblem
	}
	name := taskpacks.CleanFileName(c.query.Get("name"))

	b, err := c.api.Files.Upload(c.withActor(c.r.Context()), c.beginUpload())
	if err != nil {
		return nil, ofChange(err, "Send the file again: repeating the request is safe.")
	}
	mediaType := taskpacks.CleanMediaType(c.r.Header.Get("Content-Type"), name)
	return newFileView(&fsm.File{Blob: b, Name: name, Type: mediaType}), nil
}

// beginUpload returns the body of a request that may be very large. The handler may answer before it has
// read all of it.
func (c *call) beginUpload() io.Reader {
	c.extendDeadline(maxUpload)
	_ = http.NewResponseController(c.w).EnableFullDuplex() // without it, the answer only comes later
	c.uploading = true
	return &uploadReader{c}
}

// refuseUpload returns err, and makes sure that the caller gets it without sending the body first.
func (c *call) refuseUpload(err error) error {
	if c.r.Header.Get("Expect") == "" { // otherwise, the caller waits for the answer, and sends nothing
		c.beginUpload()
	}
	return err
}

// discardUpload receives the rest of a refused upload, after the answer. Many clients read the
// answer only after they have sent everything. If the node closed the connection earlier, they
// would not see the reason.
func (c *call) discardUpload() {
	control := http.NewResponseController(c.w)
	if control.Flush() == nil && control.SetReadDeadline(time.Now().Add(maxDiscard)) == nil {
		_, _ = io.Copy(io.Discard, c.r.Body) // the client may hang up
	}
}

// uploadReader reads the body of an upload, and gives the client time to send each part.
type uploadReader struct{ c *call }

func (u *uploadReader) Read(p []byte) (int, error) {
	err := http.NewResponseController(u.c.w).SetReadDeadline(time.Now().Add(uploadIdleTimeout))
	if err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := u.c.r.Body.Read(p)
	if err != nil && err != io.EOF {
		err = errUploadCut
	}
	return n, err
}

// errUploadCut means that the client stopped sending.
var errUploadCut = (*cutError)(nil)

type cutError struct{}

func (*cutError) Code() string  { return wire.CodeBadRequest }
func (*cutError) Error() string { return bodyIncomplete.message }

func newFileView(f *fsm.File) wire.File {
	return wire.File{SHA256: hex.EncodeToString(f.Blob.Digest), Name: f.Name, Size: f.Blob.Size, Type: f.Type}
}

// file is GET /files/:sha256.
func (c *call) file() (any, error) {
	ref := taskpacks.File{Digest: c.params.ByName("sha256")}
	digest, _ := ref.SHA256()
	size, p := c.findFile(c.r.Context(), digest)
	if p != nil {
		if p.err == nil {
			p.code = wire.CodeNotFound
		}
		return nil, p
	}
	return c.serveFile(&fsm.File{Blob: &fsm.Blob{Digest: digest[:], Size: size}, Name: "file"})
}

// taskFiles is GET /task/:id/files.
func (c *call) taskFiles() (any, error) {
	t, err := c.visibleTask(c.params.ByName("id"))
	if err != nil {
		return nil, err
	}
	result, err := c.resultFiles(t)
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
func (c *call) taskFile() (any, error) {
	t, err := c.visibleTask(c.params.ByName("id"))
	if err != nil {
		return nil, err
	}
	result, err := c.resultFiles(t)
	if err != nil {
		return nil, err
	}
	name := c.params.ByName("name")
	f := findFile(slices.Concat(result, t.Files), name)
	if f == nil {
		return nil, &problem{code: wire.CodeNotFound, message: "The task has no file " + name + ". GET /task/" + t.ID() +
			"/files lists its files."}
	}
	return c.serveFile(f)
}

// resultFiles returns the files in the result of a task. The result of a step with parts has those
// of the parts.
func (c *call) resultFiles(t *fsm.Task) ([]*fsm.File, error) {
	if t.Parts == nil {
		return t.ResultFiles, nil
	}
	var files []*fsm.File
	for i := range t.Parts.Total {
		part, err := c.api.Workflows.Part(t, i)
		if err != nil {
			return nil, err
		}
		files = append(files, part.GetResultFiles()...)
	}
	return files, nil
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
func (c *call) serveFile(f *fsm.File) (any, error) {
	ctx, cancel := c.contextFor(f.Blob.Size)
	defer cancel()
	content, err := c.api.Files.OpenFile(ctx, f.Blob)
	if err != nil {
		return nil, err
	}
	defer content.Close()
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
	h := c.w.Header()
	h["Content-Type"] = []string{contentType}
	h["Content-Disposition"] = []string{mime.FormatMediaType(disposition, map[string]string{"filename": f.Name})}
	h["X-Content-Type-Options"] = noSniff
	h["Content-Security-Policy"] = []string{filePolicy}
	h["Cache-Control"] = []string{"private, no-cache"}
	h["Etag"] = []string{fmt.Sprintf(`"%x"`, f.Blob.Digest)}
	c.extendDeadline(minSendTime + time.Duration(f.Blob.Size>>16)*time.Second)
	http.ServeContent(c, c.r, "", time.Time{}, content)
	return nil, nil
}
