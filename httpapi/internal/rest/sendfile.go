package rest

import (
	"io"
	"net/http"
)

// sendStep is how many bytes of a file are sent between two checks of the token.
const sendStep = 1 << 20

// ReadFrom sends a part of the body. If r is a file, the kernel can send it without a copy.
func (c *Call) ReadFrom(r io.Reader) (int64, error) {
	if c.status == 0 {
		c.status = http.StatusOK
	}
	return io.Copy(c.Writer, r)
}

// ReadFrom sends a part of the body, as long as the token is valid.
func (g *guard) ReadFrom(r io.Reader) (sent int64, err error) {
	rest, ok := r.(*io.LimitedReader) // package net finds a file behind one such reader, but not behind two
	if !ok {
		return io.Copy(struct{ io.Writer }{g}, r)
	}
	for rest.N > 0 {
		if !g.allows() {
			return sent, errAccessEnded
		}
		g.began, g.written, g.midLine = true, true, true
		n, err := io.CopyN(g.ResponseWriter, rest.R, min(rest.N, sendStep))
		sent, rest.N = sent+n, rest.N-n
		if err == io.EOF {
			break
		}
		if err != nil {
			return sent, err
		}
	}
	return sent, nil
}
