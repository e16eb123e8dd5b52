package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"pytasks/taskpacks"
)

// slowestTransfer is the slowest upload, in bytes per second, that does not time out.
const slowestTransfer = 1 << 20

// File is a file of a task.
type File struct {
	taskpacks.File
	In  string `json:"in"` // args or result
	URL string `json:"url"`
}

// Upload sends a file to the cluster. It returns the JSON that stands for the file in the args of a task.
func (c *Client) Upload(ctx context.Context, path string) (json.RawMessage, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	return c.do(ctx, request{
		method: http.MethodPost, path: "/files", query: url.Values{"name": {filepath.Base(path)}}, file: path,
		idempotent: true, work: time.Duration(info.Size()/slowestTransfer) * time.Second,
	})
}

// Files returns the files of a task, and the answer as JSON.
func (c *Client) Files(ctx context.Context, id string) ([]File, json.RawMessage, error) {
	type fileList struct {
		Files []File `json:"files"`
	}
	list, raw, err := get[fileList](ctx, c, taskPath(id)+"/files", nil)
	return list.Files, raw, err
}

// Download writes a file of a task to a folder and returns its path. An existing file with the
// same name is replaced only after the download is complete.
func (c *Client) Download(ctx context.Context, f File, dir string) (path string, err error) {
	part, err := os.CreateTemp(dir, ".pytasks-")
	if err != nil {
		return "", err
	}
	defer os.Remove(part.Name()) // fails after the rename below
	r := request{method: http.MethodGet, path: f.URL}
	err = c.readStream(ctx, func() (request, error) { return r, nil }, func(body io.Reader) error {
		n, err := io.Copy(part, body)
		r.from += n
		return err
	})
	if err != nil {
		err = fmt.Errorf("receive the file %s: %w", f.Name, err)
	}
	path = filepath.Join(dir, taskpacks.CleanFileName(f.Name))
	if err = errors.Join(err, part.Chmod(0o644), part.Close()); err == nil {
		err = os.Rename(part.Name(), path)
	}
	return path, err
}
