package rest

import (
	"errors"
	"io"
	"net/http"
	"time"

	"pytasks/httpapi/wire"
)

const (
	// uploadIdleTimeout is how long a client may take to send the next part of a file.
	uploadIdleTimeout = time.Minute
	// maxDiscard is how long a node receives the rest of a refused upload.
	maxDiscard = time.Minute
	// maxUpload is how long an upload may take in total.
	maxUpload = 24 * time.Hour
)

// BeginUpload returns the body of a request that may be very large. The handler may answer before it has
// read all of it.
func (c *Call) BeginUpload() io.Reader {
	c.ExtendDeadline(maxUpload)
	_ = http.NewResponseController(c.Writer).EnableFullDuplex() // without it, the answer only comes later
	c.uploading = true
	return &uploadReader{c}
}

// RefuseUpload returns err, and makes sure that the caller gets it without sending the body first.
func (c *Call) RefuseUpload(err error) error {
	if c.Request.Header.Get("Expect") == "" { // otherwise, the caller waits for the answer, and sends nothing
		c.BeginUpload()
	}
	return err
}

// discardUpload receives the rest of a refused upload, after the answer. Many clients read the
// answer only after they have sent everything. If the node closed the connection earlier, they
// would not see the reason.
func (c *Call) discardUpload() {
	control := http.NewResponseController(c.Writer)
	if control.Flush() == nil && control.SetReadDeadline(time.Now().Add(maxDiscard)) == nil {
		_, _ = io.Copy(io.Discard, c.Request.Body) // the client may hang up
	}
}

// uploadReader reads the body of an upload, and gives the client time to send each part.
type uploadReader struct{ c *Call }

func (u *uploadReader) Read(p []byte) (int, error) {
	err := http.NewResponseController(u.c.Writer).SetReadDeadline(time.Now().Add(uploadIdleTimeout))
	if err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := u.c.Request.Body.Read(p)
	if err != nil && err != io.EOF {
		err = errUploadCut
	}
	return n, err
}

// errUploadCut means that the client stopped sending.
var errUploadCut = (*cutError)(nil)

type cutError struct{}

func (*cutError) Code() string  { return wire.CodeBadRequest }
func (*cutError) Error() string { return bodyIncomplete.Message }
