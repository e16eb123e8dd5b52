package tasks

import (
	"context"
	"io"
	"net/http"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

const (
	// maxFolderHead limits the body of PUT /folders/{version}, in bytes.
	maxFolderHead = 1 << 20
	// maxCommitTime limits such a request. The node goes on with the work, and the client asks again.
	maxCommitTime = time.Hour
)

// Folders stores the folders that programs send with their tasks. node/internal/folders has the formats.
type Folders interface {
	// Rules returns what a program must know before it sends a folder.
	Rules() wire.FolderRules
	// PutBlocks stores blocks of a user on this node.
	PutBlocks(owner string, r io.Reader) error
	// Commit makes sure that this node has a version, and with durable, that a majority has.
	Commit(ctx context.Context, owner string, id [32]byte, head []byte, durable bool) (wire.FolderCommitted, error)
	// ReadBlock returns a block of a user. The error may be fsm.ErrValueLost.
	ReadBlock(ctx context.Context, owner string, version, hash [32]byte) ([]byte, error)
}

// folderExporter is an optional part of Folders. Without it, no task can be debugged with its folder.
type folderExporter interface {
	// Export writes a version of a user as a tar file. The error may be fsm.ErrValueLost or fsm.ErrInvalid.
	Export(ctx context.Context, owner string, version [32]byte, w io.Writer) error
}

// folderRoutes are for the Python client, which also serves `pytasks exec --folder`, and for `pytasks task debug`.
func (a *API) folderRoutes() []rest.Route {
	writeErrors := rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeUploadQuota, wire.CodeDiskFull, "upgrade_needed")
	return []rest.Route{
		{
			Method: "GET", Pattern: "/folders", Needs: rest.TokenOrSubmit, Handle: a.folderRules,
			ID: "getFolderRules", Summary: "Get the limits for a folder that goes along with tasks",
			Answer: wire.FolderRules{}, Errors: rest.Codes(rest.ReadErrors, "upgrade_needed"),
		},
		{
			Method: "POST", Pattern: "/folders/blocks", Needs: rest.TokenOrSubmit, Handle: a.putBlocks,
			ID: "uploadBlocks", Summary: "Upload parts of the files in a folder",
			Body: rest.AnyFile, Answer: wire.Object{}, Errors: writeErrors,
		},
		{
			Method: "PUT", Pattern: "/folders/:version", Needs: rest.TokenOrSubmit, Handle: a.commitFolder,
			ID: "commitFolder", Summary: "Make a version of a folder available for the option folder",
			Doc: "The body is the head of the version. Only the user who has sent a version can use it.",
			Params: []openapi.Param{
				rest.Flag("durable", "Answer only when a majority of the nodes has the version on disk."),
			},
			Body: rest.AnyFile, Answer: wire.FolderCommitted{}, Errors: writeErrors,
		},
		{
			Method: "GET", Pattern: "/folders/:version/:sha256", Needs: rest.TokenOrSubmit, Handle: a.readBlock,
			ID: "getBlock", Summary: "Download a part of a file in one of your folders",
			Answer: rest.AnyFile, Errors: rest.Codes(rest.ReadErrors, wire.CodeValueLost, "upgrade_needed"),
		},
		{
			Method: "GET", Pattern: "/task/:id/folder", Needs: auth.PacksWrite, Handle: a.taskFolder,
			ID: "getTaskFolder", Summary: "Download the folder and the data of a task of yours, as a tar file",
			Doc:    "Paths start at `/` of the sender. The first two entries are the folder and the working directory.",
			Answer: rest.AnyFile,
			Errors: rest.Codes(wire.CodeNotFound, wire.CodeInvalid, wire.CodeValueLost, wire.CodeUploadQuota, wire.CodeDiskFull),
		},
	}
}

// mayUseFolders returns why a request about folders is refused, or nil.
func (a *API) mayUseFolders(c *rest.Call) error {
	switch {
	case c.TokenProblem != nil:
		return c.TokenProblem
	case a.Folders == nil:
		return problem.OfWrite(fsm.ErrUpgradeNeeded)
	}
	if p := a.Rules.CheckFolderLevel(c.Request.Context()); p != nil {
		return p
	}
	return nil
}

func (a *API) folderRules(c *rest.Call) (any, error) {
	if err := a.mayUseFolders(c); err != nil {
		return nil, err
	}
	rules := a.Folders.Rules()
	if a.Rules.CheckDataLevel(c.Request.Context()) != nil { // then clients send none
		rules.MaxData = 0
	}
	return rules, nil
}

func (a *API) putBlocks(c *rest.Call) (any, error) {
	if err := a.mayUseFolders(c); err != nil {
		return nil, c.RefuseUpload(err)
	}
	if err := a.Folders.PutBlocks(c.Caller.Sub, c.BeginUpload()); err != nil {
		return nil, problem.OfWrite(err)
	}
	return struct{}{}, nil
}

func (a *API) commitFolder(c *rest.Call) (any, error) {
	if err := a.mayUseFolders(c); err != nil {
		return nil, c.RefuseUpload(err)
	}
	head, err := io.ReadAll(io.LimitReader(c.BeginUpload(), maxFolderHead+1))
	if err != nil || len(head) > maxFolderHead {
		return nil, problem.Newf(wire.CodeBadRequest, "Send a head of at most %d bytes.", maxFolderHead)
	}
	id, err := parseHash(c.Param("version"))
	if err != nil {
		return nil, err
	}
	durable, err := c.QueryFlag("durable")
	if err != nil {
		return nil, err
	}
	c.ExtendDeadline(maxCommitTime + minSendTime)
	ctx, cancel := context.WithTimeout(c.Request.Context(), maxCommitTime)
	defer cancel()
	answer, err := a.Folders.Commit(ctx, c.Caller.Sub, id, head, durable)
	if err != nil {
		return nil, problem.OfChange(err, repeatIt)
	}
	return answer, nil
}

func (a *API) readBlock(c *rest.Call) (any, error) {
	if err := a.mayUseFolders(c); err != nil {
		return nil, err
	}
	version, err := parseHash(c.Param("version"))
	if err != nil {
		return nil, err
	}
	hash, err := parseHash(c.Param("sha256"))
	if err != nil {
		return nil, err
	}
	content, err := a.Folders.ReadBlock(c.Request.Context(), c.Caller.Sub, version, hash)
	if err != nil {
		return nil, err
	}
	c.ExtendDeadline(minSendTime + time.Duration(len(content)>>16)*time.Second)
	c.BeginAnswer(http.StatusOK, rest.TypeBinary)
	_, _ = c.Write(content) // the client checks the hash
	return nil, nil
}

// taskFolder is GET /task/:id/folder. Its callers could read the same files with a task of their own.
// The right to read a task is not enough, because a folder has much more than the call's arguments.
func (a *API) taskFolder(c *rest.Call) (any, error) {
	t, err := Visible(c, a.Tasks, c.Param("id"))
	exporter, canExport := a.Folders.(folderExporter)
	switch {
	case err != nil:
		return nil, err
	case len(t.Folder) == 0 || !canExport:
		return nil, problem.New(wire.CodeNotFound, "This task has no folder.")
	case t.Owner != c.Caller.Sub:
		return nil, problem.Forbidden("This task has a folder of another user, and only that user can download it.")
	}
	c.ExtendDeadline(maxCommitTime) // this node may first have to fetch the version
	out := c.Stream(rest.TypeBinary)
	out.Buffered = true
	return nil, exporter.Export(c.Request.Context(), t.Owner, [32]byte(t.Folder), out)
}

func parseHash(text string) ([32]byte, error) {
	hash, ok := (&taskpacks.File{Digest: text}).SHA256()
	if !ok {
		return hash, problem.Newf(wire.CodeBadRequest, "%.80q is not 64 hexadecimal digits.", text)
	}
	return hash, nil
}

// changesOf returns the files that say what a task has changed in its folder. A task whose input has failed has the
// files of that one.
func changesOf(t *fsm.Task) (files []wire.File) {
	for _, f := range t.ResultFiles {
		if f.Type == taskpacks.ChangesType && t.Graph.GetFailedInput() == "" {
			files = append(files, newFileView(f))
		}
	}
	return files
}
