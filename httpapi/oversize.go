package httpapi

import (
	"net/http"
)

// FileSizeChecker is an optional part of Files. Without it, a file is refused when too much of it has arrived.
type FileSizeChecker interface {
	// CheckSize returns the error of Upload for a file that is too large, or nil.
	CheckSize(size int64) error
}

// sizeChecked returns the route with a handler that refuses a file or a pack by its Content-Length, so that the
// caller need not send it first. Other routes check the length when they read their body.
func sizeChecked(rt *route) *route {
	if rt.method != http.MethodPost || rt.pattern != "/files" && rt.pattern != "/packs" {
		return rt
	}
	wrapped := *rt
	wrapped.handle = func(c *call) {
		var refuse func()
		if files, ok := c.api.Files.(FileSizeChecker); ok && rt.pattern == "/files" {
			if err := files.CheckSize(c.r.ContentLength); err != nil {
				refuse = func() { c.failWrite(err) }
			}
		} else if rt.pattern == "/packs" && isArchive(c.r.Header.Get("Content-Type")) && c.r.ContentLength > c.api.MaxPack {
			refuse = func() { c.failPack(&http.MaxBytesError{Limit: c.api.MaxPack}, "", "") }
		}
		switch {
		case refuse == nil:
			rt.handle(c)
		case c.r.Header.Get("Expect") != "": // the caller waits for this answer, and sends nothing
			refuse()
		default:
			_ = http.NewResponseController(c.w).EnableFullDuplex() // without it, the answer only comes later
			refuse()
			c.discardUpload()
		}
	}
	return &wrapped
}
