//go:build linux || windows

// Command ssh is both halves of the stand-in that package winssh describes. Each half runs programs for the other.
package main

import (
	"context"
	"encoding/gob"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"
)

// request asks the other half to run a program.
type request struct {
	Args    []string
	Back    string // the address of the caller
	Askpass string // on Windows, if ssh would use it
}

// frame is a part of a stream, or the end of the program.
type frame struct {
	Stream int // 0, 1 or 2; -1 for the end
	Data   []byte
	Status int
}

// peer is a connection to the other half.
type peer struct {
	*gob.Decoder
	mu      sync.Mutex
	encoder *gob.Encoder
}

func newPeer(conn net.Conn) *peer {
	return &peer{Decoder: gob.NewDecoder(conn), encoder: gob.NewEncoder(conn)}
}

func (p *peer) send(v any) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.encoder.Encode(v)
}

type stream struct {
	*peer
	number int
}

func (s stream) Write(data []byte) (int, error) {
	return len(data), s.send(frame{Stream: s.number, Data: data})
}

func check[T any](value T, err error) T {
	if err != nil {
		fmt.Fprintf(os.Stderr, "%v\r\n", err)
		os.Exit(255)
	}
	return value
}

// addressFile has the address of the Linux half.
func addressFile() string { return filepath.Join(filepath.Dir(check(os.Executable())), "address") }

// call runs a program at an address, and ends this one with its status.
func call(address string, r request, input io.Reader) {
	p := newPeer(check(net.Dial("tcp", address)))
	check(0, p.send(r))
	go func() {
		_, _ = io.Copy(stream{p, 0}, input)
		_ = p.send(frame{})
	}()
	for {
		var f frame
		if check(0, p.Decode(&f)); f.Stream < 0 {
			os.Exit(f.Status)
		}
		_, _ = []*os.File{1: os.Stdout, 2: os.Stderr}[f.Stream].Write(f.Data)
	}
}

// serve runs programs for callers, and returns its address. A program is killed when its caller ends.
func serve(command func(ctx context.Context, r request, out, errs io.Writer) *exec.Cmd) string {
	listener := check(net.Listen("tcp", "127.0.0.1:0"))
	answer := func(conn net.Conn) {
		defer conn.Close()
		ctx, kill := context.WithCancel(context.Background())
		defer kill()
		var r request
		p := newPeer(conn)
		if p.Decode(&r) != nil {
			return
		}
		cmd := command(ctx, r, stream{p, 1}, stream{p, 2})
		cmd.WaitDelay = time.Second
		input := check(cmd.StdinPipe())
		if err := cmd.Start(); err != nil {
			fmt.Fprintf(stream{p, 2}, "%v\r\n", err)
		}
		go func() {
			_ = cmd.Wait()
			_ = p.send(frame{Stream: -1, Status: cmd.ProcessState.ExitCode() & 255})
		}()
		for f := new(frame); p.Decode(f) == nil; f = new(frame) {
			if _, _ = input.Write(f.Data); len(f.Data) == 0 {
				input.Close()
			}
		}
	}
	go func() {
		for {
			go answer(check(listener.Accept()))
		}
	}()
	return listener.Addr().String()
}
