package packs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"pytasks/cluster/blob"
	"pytasks/httpapi"
)

// receive stores the archive of a pack on this node and verifies its hash. If the pack comes from
// an index, receive completes from.
func (i *Installer) receive(ctx context.Context, from *httpapi.PackSource) (d blob.Digest, size int64, err error) {
	if from.Index != "" {
		e, err := i.cfg.Fetch.Find(ctx, i.cfg.Indexes, from.Index)
		if err != nil {
			return d, 0, packError(err)
		}
		from.URL, from.Name = e.Link, from.Index
		if from.SHA256 == "" {
			from.SHA256 = e.SHA256
		}
	}
	var want blob.Digest
	if from.SHA256 != "" {
		if want, err = blob.ParseDigest(from.SHA256); err != nil {
			return d, 0, packError(err)
		}
	}
	if from.URL != "" {
		d, size, err = i.download(ctx, from.URL)
	} else {
		d, size, err = i.loader.cfg.Blobs.Put(from.Archive, i.cfg.MaxSize)
	}
	var bodyTooLarge *http.MaxBytesError
	switch {
	case errors.As(err, &bodyTooLarge):
		return d, 0, err
	case errors.Is(err, blob.ErrTooLarge):
		return d, 0, packError(fmt.Errorf("the archive is larger than %d bytes (--max-pack)", i.cfg.MaxSize))
	case err != nil && from.URL != "":
		return d, 0, packError(err)
	case err != nil:
		return d, 0, packError(fmt.Errorf("could not receive the archive: %w", err))
	case from.SHA256 != "" && d != want:
		return d, 0, packError(fmt.Errorf("the archive has the SHA-256 %s, but %s was expected; "+
			"it was changed, or it is a different archive", d, want))
	}
	return d, size, nil
}

// download stores the file at a URL.
func (i *Installer) download(ctx context.Context, url string) (blob.Digest, int64, error) {
	r, w := io.Pipe()
	failed := make(chan error, 1)
	go func() { // ends at the latest when r is closed
		_, err := i.cfg.Fetch.Get(ctx, url, w)
		failed <- err // before closing the pipe, so that the error is available when Put returns
		w.CloseWithError(err)
	}()
	d, size, err := i.loader.cfg.Blobs.Put(r, i.cfg.MaxSize)
	_ = r.CloseWithError(err)
	if err == nil || errors.Is(err, blob.ErrTooLarge) {
		return d, size, err
	}
	select {
	case err = <-failed: // the cause; the error of Put only says that the pipe was closed
	default:
	}
	return d, 0, err
}
