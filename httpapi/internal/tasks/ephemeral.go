package tasks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"golang.org/x/sync/errgroup"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

const (
	// crcHeader has the CRC-32 of a whole file, which is cheaper to check than its SHA-256.
	crcHeader = "Pytasks-Crc32"
	// holderHeader has the address of the node from which a file passes through this one.
	holderHeader = "Pytasks-Holder"
)

// ephemeralFiles is an optional part of Files, for values that have one copy: see taskpacks.EphemeralType.
type ephemeralFiles interface {
	// Persist copies a file to a majority. The error may be fsm.ErrValueLost.
	Persist(ctx context.Context, b *fsm.Blob) error
	// Holds reports whether a file is ephemeral, and on this node.
	Holds(digest [32]byte) bool
	// Serve is OpenFile, but may read from another node, whose address it returns.
	Serve(ctx context.Context, b *fsm.Blob) (content io.ReadSeekCloser, holder string, err error)
	// CRC returns the CRC-32 of a file that this node has opened, if it knows that.
	CRC(b *fsm.Blob) (crc uint32, known bool)
}

// marker tells Files.Upload how durable some content must be.
type marker func(content io.Reader) io.Reader

// markFor returns the type under which an upload is stored, and its marker.
func markFor(mediaType string) (string, marker) {
	if mediaType != taskpacks.EphemeralType {
		return mediaType, func(r io.Reader) io.Reader { return r }
	}
	return taskpacks.ValueType, func(r io.Reader) io.Reader { return taskpacks.Ephemeral{Reader: r} }
}

// open opens a file for a client, and sets the headers that make its downloads cheaper.
func (a *API) open(ctx context.Context, b *fsm.Blob, h http.Header) (io.ReadSeekCloser, error) {
	files, ok := a.Files.(ephemeralFiles)
	if !ok {
		return a.Files.OpenFile(ctx, b)
	}
	content, holder, err := files.Serve(ctx, b)
	if err != nil {
		return nil, err
	}
	if crc, known := files.CRC(b); known {
		h.Set(crcHeader, fmt.Sprintf("%08x", crc))
	}
	if holder != "" {
		h.Set(holderHeader, holder)
	}
	return content, nil
}

// keepFiles is POST /files/keep. Repeating it is safe.
func (a *API) keepFiles(c *rest.Call, body *wire.FilesToKeep) (any, error) {
	if len(body.Files) == 0 || len(body.Files) > fsm.MaxFiles {
		return nil, problem.Newf(wire.CodeBadRequest, "Name 1 to %d files.", fsm.MaxFiles)
	}
	rules, blobs := a.Rules.For(&c.Sender), make([]*fsm.Blob, len(body.Files)) // nil for a lost one
	var total int64
	for i, text := range body.Files {
		digest, err := parseHash(text)
		if err != nil {
			return nil, err
		}
		size, p := rules.FindFile(c.Request.Context(), digest)
		if p == nil {
			blobs[i], total = &fsm.Blob{Digest: digest[:], Size: size}, total+size
		} else if p.Err != nil {
			return nil, p
		}
	}
	c.ExtendDeadline(minSendTime + time.Duration(total>>16)*time.Second)
	g, ctx := errgroup.WithContext(c.Request.Context())
	g.SetLimit(parallelFiles)
	for i, b := range blobs {
		if files, ok := a.Files.(ephemeralFiles); ok && b != nil {
			g.Go(func() error {
				err := files.Persist(ctx, b)
				if errors.Is(err, fsm.ErrValueLost) {
					blobs[i], err = nil, nil
				}
				return err
			})
		}
	}
	if err := g.Wait(); err != nil {
		return nil, problem.OfChange(err, repeatIt)
	}
	answer := wire.FilesKept{Lost: []string{}}
	for i, b := range blobs {
		if b == nil {
			answer.Lost = append(answer.Lost, body.Files[i])
		}
	}
	return answer, nil
}
