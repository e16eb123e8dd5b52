package rpc

import (
	"context"
	"net"
	"sync"
)

// This file makes a stream of large answers cheap. Otherwise, each answer would need three new buffers,
// and TLS would make a system call for every 16 KiB.

// ChunkSize is the size of answers whose buffers are used again, in bytes.
const ChunkSize = 1 << 20

// chunkBuffer has room for a chunk with its header, and for small frames that leave with it.
type chunkBuffer = [ChunkSize + 64<<10]byte

// chunks has unused buffers. Like the heap, it has no state that callers can see, so all connections share it.
var chunks = sync.Pool{New: func() any { return new(chunkBuffer) }}

func newChunk() []byte { return chunks.Get().(*chunkBuffer)[:ChunkSize] }

// Recycle takes back an answer of Call. The caller must not use it afterwards. It is optional.
func Recycle(answer []byte) {
	if cap(answer) == len(chunkBuffer{}) {
		chunks.Put((*chunkBuffer)(answer[:cap(answer)]))
	}
}

// loans has the buffers that the handlers of one connection have borrowed, by their first byte.
type loans struct{ sync.Map }

type loansKey struct{}

// Borrow returns ChunkSize bytes with any content. The handler of ctx must return their beginning as its
// answer, also with an error, and must not keep them.
func Borrow(ctx context.Context) []byte {
	chunk := newChunk()
	if l, ok := ctx.Value(loansKey{}).(*loans); ok {
		l.Store(&chunk[0], nil)
	}
	return chunk
}

// settle recycles the answer of a handler if it was borrowed.
func (l *loans) settle(answer []byte) {
	if cap(answer) != len(chunkBuffer{}) {
		return
	}
	if _, borrowed := l.LoadAndDelete(&answer[:1][0]); borrowed {
		Recycle(answer)
	}
}

// minGathered is the size from which the TLS records of a write are gathered, in bytes.
const minGathered = 64 << 10

// gatherer is a connection below TLS that can send many records with one write.
type gatherer struct {
	net.Conn

	mu   sync.Mutex
	held []byte // guarded by mu; nil unless gather is running
}

// BelowTLS wraps a connection on which TLS is about to start, so that large frames need fewer system calls.
func BelowTLS(conn net.Conn) net.Conn { return &gatherer{Conn: conn} }

// gathererOf returns what BelowTLS has put below a TLS connection, or nil.
func gathererOf(conn net.Conn) *gatherer {
	secure, ok := conn.(interface{ NetConn() net.Conn })
	if !ok {
		return nil
	}
	g, _ := secure.NetConn().(*gatherer)
	return g
}

// Write does not block while gather is running, so closing the TLS connection does not wait for that.
func (g *gatherer) Write(p []byte) (int, error) {
	g.mu.Lock()
	if g.held == nil {
		g.mu.Unlock()
		return g.Conn.Write(p)
	}
	defer g.mu.Unlock()
	g.held = append(g.held, p...)
	return len(p), nil
}

// gather writes p to the TLS connection above g. Only one goroutine may call it at a time. After an error,
// the connection must be closed.
func (g *gatherer) gather(secure net.Conn, p []byte) (n int, err error) {
	buffer := newChunk()
	defer Recycle(buffer)
	g.mu.Lock()
	g.held = buffer[:0]
	g.mu.Unlock()
	n, err = secure.Write(p)
	for sent := 0; ; { // TLS may add records of its own in the meantime
		g.mu.Lock()
		rest := g.held[sent:]
		if len(rest) == 0 || err != nil {
			g.held = nil
			g.mu.Unlock()
			return n, err
		}
		g.mu.Unlock()
		_, err = g.Conn.Write(rest)
		sent += len(rest)
	}
}
