package execrun

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"

	"pytasks/taskpacks"
	"pytasks/taskpacks/command"
)

// maxFetchAhead limits the files of one job that are downloaded into memory, in bytes.
const maxFetchAhead = 2 << 20

// fetchAhead passes the jobs on in order. Meanwhile it reads the outcomes of those that are next.
func (r *run) fetchAhead(ctx context.Context, g *errgroup.Group, queued <-chan *job, next chan<- *job) error {
	defer close(next)
	for j := range queued {
		j.fetched = make(chan struct{})
		g.Go(func() error {
			select {
			case <-j.finished:
				r.fetch(ctx, j)
				close(j.fetched)
			case <-ctx.Done():
			}
			return nil
		})
		select {
		case next <- j:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return nil
}

// fetch sets the outcome of a finished job, and downloads its small files.
func (r *run) fetch(ctx context.Context, j *job) {
	var text json.RawMessage
	switch {
	case j.err != nil || j.isDropped:
		return
	case j.task.Status == "SUCCESS":
		text = j.task.Result
	case j.task.Error != nil && j.task.Error.Exception != nil:
		text = *j.task.Error.Exception
	default:
		return
	}
	j.outcome, j.contents = &command.Outcome{}, map[string][]byte{}
	if err := json.Unmarshal(text, j.outcome); err != nil {
		j.outcome, j.err = nil, fmt.Errorf("read the result: %w", err)
		return
	}
	room := int64(maxFetchAhead)
	_, _ = taskpacks.ReplaceFiles(text, func(f taskpacks.File) (json.RawMessage, error) {
		if f.Size < 0 || f.Size > room || j.contents[f.Digest] != nil {
			return nil, nil
		}
		room -= f.Size
		var content bytes.Buffer
		err := r.download(ctx, j, f, &content)
		if err == nil { // otherwise, open tries again and reports the error
			j.contents[f.Digest] = content.Bytes()
		}
		return nil, err
	})
}

// open returns the content of a file in the outcome of a job.
func (r *run) open(ctx context.Context, j *job, f taskpacks.File) io.ReadCloser {
	if content, ok := j.contents[f.Digest]; ok {
		return io.NopCloser(bytes.NewReader(content))
	}
	ctx, stop := context.WithCancel(ctx)
	from, to := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		to.CloseWithError(r.download(ctx, j, f, to))
	}()
	return &closer{from, func() {
		stop()
		from.Close()
		<-done
	}}
}

type closer struct {
	io.Reader
	close func()
}

func (c *closer) Close() error {
	c.close()
	return nil
}

// download writes a file to w and checks it. If a node is lost, it continues with another.
func (r *run) download(ctx context.Context, j *job, f taskpacks.File, w io.Writer) error {
	sum, size := sha256.New(), int64(0)
	err := patiently(ctx, func() error {
		if size > 0 && size >= f.Size {
			return nil
		}
		n, err := r.API.CopyFile(ctx, j.id, f.Digest, size, io.MultiWriter(w, sum))
		size += n
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("receive %s: %w", f.Name, err)
	case hex.EncodeToString(sum.Sum(nil)) != f.Digest:
		return fmt.Errorf("%s was damaged on its way", f.Name)
	}
	return nil
}
