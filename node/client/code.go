package client

import (
	"context"
	"net/url"

	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// Caller returns who the cluster takes the caller for, and what they may do.
func (c *Client) Caller(ctx context.Context) (*wire.Whoami, error) {
	return withoutRaw(get[wire.Whoami](ctx, c, "/whoami", nil))
}

// DownloadRelease writes the archive of a release to a folder, and returns its path.
func (c *Client) DownloadRelease(ctx context.Context, name, release, dir string) (path string, err error) {
	link := packPath(name) + "/releases/" + url.PathEscape(release) + "/archive"
	return c.Download(ctx, File{File: taskpacks.File{Name: name + ".archive"}, URL: link}, dir)
}
