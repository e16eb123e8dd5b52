package client

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"time"

	"pytasks/httpapi/wire"
)

// installTimeout is how long a node may be silent while it installs a pack. It sends empty lines, because only the node
// knows how long the installation may take.
const installTimeout = 15 * time.Minute

// Packs returns the installed packs.
func (c *Client) Packs(ctx context.Context) ([]wire.Pack, json.RawMessage, error) {
	list, raw, err := get[wire.PackList](ctx, c, "/packs", nil)
	return list.Packs, raw, err
}

// Pack returns one pack.
func (c *Client) Pack(ctx context.Context, name string) (*wire.Pack, json.RawMessage, error) {
	return get[wire.Pack](ctx, c, packPath(name), nil)
}

// Release returns a pack with the tasks of one of its releases.
func (c *Client) Release(ctx context.Context, name, release string) (*wire.Pack, error) {
	return withoutRaw(get[wire.Pack](ctx, c, packPath(name), optionalQuery("release", release)))
}

// InstallArchive sends the archive of a pack and installs it. If progress is not nil, it is called
// with the number of bytes that were sent.
func (c *Client) InstallArchive(
	ctx context.Context, archive []byte, contentType string, query url.Values, progress func(int),
) (*wire.Pack, error) {
	if progress != nil {
		ctx = WithUploadProgress(ctx, func(sent, _ int64) { progress(int(sent)) })
	}
	return c.packCall(ctx, request{
		method: http.MethodPost, path: "/packs", query: query, body: archive, contentType: contentType,
		work: installTimeout, idempotent: true, lines: true,
	})
}

// InstallFrom makes a node download a pack and install it.
func (c *Client) InstallFrom(ctx context.Context, s PackSource) (*wire.Pack, error) {
	return c.packCall(ctx, request{
		method: http.MethodPost, path: "/packs", json: s, work: installTimeout, idempotent: true, lines: true,
	})
}

// UsePack makes another release current. An empty release means the previous one.
func (c *Client) UsePack(ctx context.Context, name, release string) (*wire.Pack, error) {
	return c.packCall(ctx, request{
		method: http.MethodPost, path: packPath(name) + "/rollback", query: optionalQuery("release", release),
		idempotent: release != "",
	})
}

// RemovePack removes one release of a pack, or the whole pack if release is empty.
func (c *Client) RemovePack(ctx context.Context, name, release string, force bool) error {
	query := optionalQuery("release", release)
	if force {
		query.Set("force", "true")
	}
	return c.exec(ctx, request{method: http.MethodDelete, path: packPath(name), query: query, work: time.Minute})
}

func packPath(name string) string { return "/packs/" + url.PathEscape(name) }

func (c *Client) packCall(ctx context.Context, r request) (*wire.Pack, error) {
	p, _, err := call[wire.Pack](ctx, c, r)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Env returns the environment variables for tasks, without their values.
func (c *Client) Env(ctx context.Context) ([]wire.Env, json.RawMessage, error) {
	list, raw, err := get[wire.EnvList](ctx, c, "/env", nil)
	return list.Variables, raw, err
}

// SetEnv sets an environment variable for the tasks of a pack. The pack "*" means all packs.
func (c *Client) SetEnv(ctx context.Context, name, pack, value string) error {
	return c.post(ctx, "/env", wire.EnvChange{Name: name, Pack: pack, Value: value}, true)
}

// RemoveEnv removes an environment variable for a pack, or for every pack if pack is empty.
func (c *Client) RemoveEnv(ctx context.Context, name, pack string) error {
	query := optionalQuery("pack", pack)
	return c.exec(ctx, request{method: http.MethodDelete, path: "/env/" + url.PathEscape(name), query: query})
}

// MissingParts returns those of a caller's Python packages that it must upload before it installs a pack with them.
func (c *Client) MissingParts(ctx context.Context, e wire.EnvironmentParts) ([]wire.EnvironmentPart, error) {
	answer, _, err := call[wire.MissingParts](ctx, c, request{
		method: http.MethodPost, path: "/environments/check", json: e, work: time.Minute, idempotent: true,
	})
	if refused, ok := errors.AsType[*APIError](err); ok && refused.Status == http.StatusNotFound {
		err = errors.New("the cluster is too old for --environment local; upgrade all of its nodes")
	}
	var missing []wire.EnvironmentPart
	for _, digest := range answer.Missing {
		if i := slices.IndexFunc(e.Parts, func(p wire.EnvironmentPart) bool { return p.SHA256 == digest }); i >= 0 {
			missing = append(missing, e.Parts[i])
		}
	}
	return missing, err
}

// UploadPart sends the tar.gz file of such a package. size is that of the tar file.
func (c *Client) UploadPart(ctx context.Context, path string, size int64) (wire.EnvironmentPart, error) {
	const slowest = 16 << 10 // bytes per second
	part, _, err := call[wire.EnvironmentPart](ctx, c, request{
		method: http.MethodPost, path: "/environments/parts", file: path, idempotent: true,
		work: time.Minute + time.Duration(size/slowest)*time.Second,
	})
	return *part, err
}
