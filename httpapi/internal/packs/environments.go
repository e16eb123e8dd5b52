package packs

import (
	"context"
	"encoding/hex"
	"errors"
	"io"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/gzip"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// maxPartsBody limits the body of POST /environments/check, in bytes.
const maxPartsBody = 1 << 20

// Environments stores the Python packages of callers, for the actor in ctx. Errors are those of Packs.
type Environments interface {
	// MissingParts returns the digests of the parts that the caller must upload before they install a pack with
	// these. It returns an error if the parts are beyond a limit.
	MissingParts(ctx context.Context, e *wire.EnvironmentParts) ([]string, error)
	// UploadPart stores a part on a majority of the voters.
	UploadPart(ctx context.Context, r io.Reader) (*fsm.Blob, error)
}

var errNoEnvironments = problem.New(wire.CodeNotFound, "This node does not store the packages of callers.")

// checkEnvironment is POST /environments/check.
func (a *API) checkEnvironment(c *rest.Call) (any, error) {
	var e wire.EnvironmentParts
	c.BodyLimit = maxPartsBody
	if err := c.ReadStruct(&e); err != nil {
		return nil, err
	}
	if len(e.Parts) > taskpacks.MaxParts {
		return nil, problem.Newf(wire.CodeBadPack, "The environment has %d packages, but the limit is %d.",
			len(e.Parts), taskpacks.MaxParts)
	}
	if a.Environments == nil {
		return nil, errNoEnvironments
	}
	c.ExtendDeadline(packRemoveTimeout) // it may remove scripts, and wait for room on the disk
	missing, err := a.Environments.MissingParts(c.WithActor(c.Request.Context()), &e)
	if err != nil {
		return nil, a.failPack(err, "", "")
	}
	answer := wire.MissingParts{Missing: missing}
	if known, ok := a.Environments.(interface{ Level() uint32 }); ok {
		answer.Level = known.Level()
	}
	if known, ok := a.Environments.(interface{ Owners(user string) []string }); ok {
		answer.Owners = known.Owners(c.Caller.Sub)
	}
	if known, ok := a.Environments.(interface{ Platforms() []wire.Platform }); ok {
		answer.Platforms = known.Platforms()
	}
	return answer, nil
}

// uploadPart is POST /environments/parts.
func (a *API) uploadPart(c *rest.Call) (any, error) {
	if a.Environments == nil {
		return nil, c.RefuseUpload(errNoEnvironments)
	}
	var plain io.Reader
	var err error
	if c.Request.Header.Get("Content-Type") == "application/deflate" { // gzip without its checksum, which costs the client time
		plain = flate.NewReader(c.BeginUpload())
	} else {
		plain, err = gzip.NewReader(c.BeginUpload())
	}
	var b *fsm.Blob
	if err == nil {
		b, err = a.Environments.UploadPart(c.WithActor(c.Request.Context()), plain)
	}
	_, isCorrupt := errors.AsType[flate.CorruptInputError](err)
	if isCorrupt || errors.Is(err, gzip.ErrHeader) || errors.Is(err, gzip.ErrChecksum) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, problem.BadRequest("The body must be compressed with gzip, or have the type application/deflate.")
	}
	if err != nil {
		return nil, problem.OfChange(err, "Send the package again: repeating the request is safe.")
	}
	return wire.EnvironmentPart{SHA256: hex.EncodeToString(b.Digest), Size: b.Size}, nil
}
