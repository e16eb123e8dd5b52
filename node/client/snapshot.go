package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"pytasks/taskpacks/forms"
)

// snapshotStall is how long a snapshot stream may pause before the client gives up.
const snapshotStall = 2 * time.Minute

// Snapshot opens a stream with a snapshot of the cluster and passes it to read. If the stream
// breaks, the reader returns an error; the snapshot must then start over.
func (c *Client) Snapshot(ctx context.Context, read func(io.Reader) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := request{method: http.MethodGet, path: "/snapshot"}
	resp, err := c.openStream(ctx, r)
	if err != nil {
		return err
	}
	defer resp.close()
	stalled := time.AfterFunc(snapshotStall, func() {
		cancel(fmt.Errorf("received nothing for %s", forms.FormatDuration(snapshotStall)))
	})
	defer stalled.Stop()
	body := readerFunc(func(p []byte) (int, error) {
		n, err := resp.Body.Read(p)
		stalled.Reset(snapshotStall)
		if err != nil && !errors.Is(err, io.EOF) {
			err = fmt.Errorf("lost the connection while receiving the snapshot: %w", sendError(ctx, err))
			if c.hasNewerToken(ctx, resp.base, resp.Request) {
				err = fmt.Errorf("%w; if its token has expired, raise --token-ttl", err)
			}
		}
		return n, err
	})
	return read(body)
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }
