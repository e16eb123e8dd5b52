package rpc

import (
	"bufio"
	"context"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"time"
	"weak"
)

// TestIdleGoroutinesKeepNoBody: a body may have 32 MiB, and its goroutine lives as long as the connection.
func TestIdleGoroutinesKeepNoBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := net.Pipe()
		var last weak.Pointer[byte]
		go Serve(t.Context(), b, bufio.NewReader(b), time.Second, func(_ context.Context, _, body []byte) ([]byte, error) {
			last = weak.Make(&body[0])
			return nil, nil
		})
		client := NewClient(a, bufio.NewReader(a), "b", time.Second)
		go client.Run()
		defer client.Close(errClosed)
		for i := range 2 {
			if _, err := client.Call(t.Context(), "m", make([]byte, 1000)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if runtime.GC(); last.Value() != nil {
				t.Errorf("the body of request %d is still in memory", i+1)
			}
		}
	})
}
