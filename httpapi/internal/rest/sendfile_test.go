package rest

import (
	"bytes"
	"errors"
	"io"
	"net/http/httptest"
	"testing"

	"pytasks/httpapi/internal/problem"
)

// TestDownloadEndsWithToken: a file is sent in steps, and none follows the end of the token.
func TestDownloadEndsWithToken(t *testing.T) {
	const size = 2*sendStep + 5
	for validFor, want := range map[int]int64{0: 0, 1: sendStep, 3: size} {
		w, checks := httptest.NewRecorder(), 0
		g := &guard{ResponseWriter: w, recheck: func() *problem.Problem {
			if checks++; checks > validFor {
				return problem.Forbidden("The token has ended.")
			}
			return nil
		}}
		got, err := io.CopyN(&Call{Writer: g}, bytes.NewReader(make([]byte, size+1)), size)
		if got != want || int64(w.Body.Len()) != want || errors.Is(err, errAccessEnded) != (want < size) {
			t.Errorf("valid for %d checks: sent %d bytes, %v; want %d", validFor, got, err, want)
		}
	}
}
