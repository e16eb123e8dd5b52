package storage

import (
	"fmt"
	"io"
	"sync"

	"pytasks/fsm"
	"pytasks/node/config"
)

// Quota limits the files that users upload. It counts what the state knows, and the uploads that this node
// is receiving. Those on other nodes count once they are complete.
type Quota struct {
	perUser, total int64
	uploaded       func(owner string) (own, total int64)

	mu        sync.Mutex
	receiving map[string]int64 // bytes by user; guarded by mu
	sum       int64            // of receiving; guarded by mu
}

// NewQuota returns a quota of perUser bytes for each user, and total bytes for all. uploaded is
// fsm.State.Uploaded.
func NewQuota(perUser, total int64, uploaded func(owner string) (own, total int64)) *Quota {
	return &Quota{perUser: perUser, total: total, uploaded: uploaded, receiving: map[string]int64{}}
}

// quotaError refuses an upload. Clients do not repeat it: there may be no room for an hour or longer.
type quotaError struct{ message string }

func (e *quotaError) Code() string  { return "upload_quota" }
func (e *quotaError) Error() string { return e.message }

func exceeded(whose string, limit int64, flag string) error {
	return &quotaError{fmt.Sprintf("With this file, %s would exceed the quota of %s (%s). A file counts for an hour "+
		"after its upload, and while an unfinished task refers to it. Try again later, or ask for a higher quota.",
		whose, config.RoundSize(limit), flag)}
}

// reserve adds bytes to those that this node receives from a user, or removes some if n is negative. It
// returns an error if they are more than the quota allows, but counts them anyway.
func (q *Quota) reserve(owner string, n int64) error {
	own, total := q.uploaded(owner)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sum += n
	if q.receiving[owner] += n; q.receiving[owner] == 0 {
		delete(q.receiving, owner)
	}
	switch {
	case own+q.receiving[owner] > q.perUser:
		return exceeded("your uploads", q.perUser, "--max-user-upload-bytes")
	case total+q.sum > q.total:
		return exceeded("the uploads of all users", q.total, "--max-upload-bytes")
	}
	return nil
}

// quotaReader reads one upload, and fails as soon as it exceeds a Quota.
type quotaReader struct {
	io.Reader
	quota          *Quota
	owner          string
	read, reserved int64 // bytes
}

func (r *quotaReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	r.read += int64(n)
	more := max(r.read, fsm.MinUploadSize) - r.reserved
	r.reserved += more
	if refused := r.quota.reserve(r.owner, more); refused != nil {
		return 0, refused
	}
	return n, err
}

// release ends the upload. If it has succeeded, the state counts it.
func (r *quotaReader) release() { _ = r.quota.reserve(r.owner, -r.reserved) }
