package blob

import (
	"bytes"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"pytasks/cluster/rpc"
)

// Nodes that want the same large content form a line, and each reads from the one before it while that still
// receives. This file is the side of the origin, a node that has all of the content. route.go is the side of a reader.
//
// A reader says what it wants with a mark at the end of an ordinary request. So every method that reads can form lines,
// and the rules for who may call it stay the same.

const (
	// minRelayed is the size from which readers form a line, in bytes. Less would arrive before a line could form.
	minRelayed = 2 * chunk
	// maxChain is how many nodes of a line have one follower. Each adds the time of a chunk, so the rest is a binary tree.
	maxChain = 32
	// maxSources is how many of the nodes before it a reader can try before the origin.
	maxSources = 3
	// keepLine is how long a line lasts after a node has last asked to join it.
	keepLine = 30 * time.Second
	// An origin has at most maxLines lines of maxLine nodes. It serves further readers itself.
	maxLines, maxLine = 1024, 4096

	// A mark is a contact, the length of that in one byte, and one of these. No offset looks like them.
	markJoin, markFollow = "\xffpt-join", "\xffpt-next"
	// codeReferred is the code of the answer to a reader that is not the first. The message lists its sources in JSON.
	codeReferred = "referred"
)

// Mark says how a node reads. The zero value is an ordinary read.
type Mark struct {
	Joins   bool // it accepts to be referred, and passes on what it gets; see Lines.Join
	Follows bool // it was referred to this node, and waits for bytes that are still on their way here

	contact string // see Direct; "" if other nodes call it by its id
}

func marked(request []byte, contact, mark string) []byte {
	return slices.Concat(request, []byte(contact), []byte{byte(len(contact))}, []byte(mark))
}

// SplitMark separates the body of a call from its mark.
func SplitMark(body []byte) (request []byte, m Mark) {
	m.Joins, m.Follows = bytes.HasSuffix(body, []byte(markJoin)), bytes.HasSuffix(body, []byte(markFollow))
	end := len(body) - len(markJoin) - 1
	if !m.Joins && !m.Follows || end < 0 || int(body[end]) > end {
		return body, Mark{}
	}
	start := end - int(body[end])
	m.contact = string(body[start:end])
	return body[:start], m
}

type invitedKey struct{}

// FromInvited returns the context for the handler of a call from an invited node. No node with the secret is referred
// to such a caller.
func FromInvited(ctx context.Context) context.Context {
	return context.WithValue(ctx, invitedKey{}, true)
}

// Lines has the lines of an origin. Losing them only costs time. The zero value has none.
type Lines struct {
	mu    sync.Mutex
	lines map[lineKey]line // guarded by mu
}

// lineKey keeps the readers with a contact, which nobody trusts, apart from those with an id.
type lineKey struct {
	content  string
	isDirect bool
}

type line struct {
	readers []string  // ids or contacts, in the order of arrival
	asked   time.Time // when a node last asked to join
}

// Join gives a caller its place in the line for some content, all of which this node must have. It returns nil if
// this node should answer the request, and otherwise the error that refers the caller to others. A reader follows only
// earlier ones, so no two wait for each other.
func (ls *Lines) Join(ctx context.Context, content []byte, from string, m Mark) error {
	key := lineKey{string(content), m.contact != ""}
	if key.isDirect {
		from = m.contact
	} else if ctx.Value(invitedKey{}) != nil {
		return nil
	}
	readers := ls.readersBefore(key, from)
	var sources []string
	for place := len(readers); place > 0 && len(sources) < maxSources; {
		if place--; place >= maxChain {
			place = maxChain - 1 + (place+1-maxChain)/2
		}
		sources = append(sources, readers[place])
	}
	if sources == nil {
		return nil
	}
	list, _ := json.Marshal(sources) // cannot fail
	return rpc.NewError(codeReferred, string(list))
}

// readersBefore adds a reader to a line, unless there is no room, and returns those before it.
func (ls *Lines) readersBefore(key lineKey, reader string) []string {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.lines == nil {
		ls.lines = map[lineKey]line{}
	}
	hasEnded := func(_ lineKey, l line) bool { return time.Since(l.asked) >= keepLine }
	if hasEnded(key, ls.lines[key]) { // or it does not exist
		if maps.DeleteFunc(ls.lines, hasEnded); len(ls.lines) >= maxLines {
			return nil
		}
	}
	readers := ls.lines[key].readers
	if !slices.Contains(readers, reader) && len(readers) < maxLine {
		readers = append(readers, reader)
	}
	ls.lines[key] = line{readers, time.Now()}
	return readers[:max(0, slices.Index(readers, reader))]
}
