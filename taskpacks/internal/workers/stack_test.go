package workers

import (
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestLateStack: if a worker does not answer, requests for its stack do not wait for each other. An
// answer that comes too late must not be returned to the next request.
func TestLateStack(t *testing.T) {
	worker5, toWorker, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer worker5.Close()
	fd6, worker6, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer worker6.Close()
	s := newStackPipes(toWorker, fd6)
	defer s.close()

	worker6.WriteString("half an")
	const requests = 40
	var waiting sync.WaitGroup
	start := time.Now()
	for range requests {
		waiting.Go(func() {
			if got, err := s.read(t.Context()); got != busyWorker || err != nil {
				t.Errorf("without an answer: got %q, %v", got, err)
			}
		})
	}
	waiting.Wait()
	if took := time.Since(start); took > requests/2*stackTimeout {
		t.Errorf("%d requests took %v, although each waits only %v", requests, took, stackTimeout)
	}
	worker6.WriteString(" answer\x00" + strings.Repeat("old\x00", requests-1) + "new\x00")
	if got, err := s.read(t.Context()); got != "new" || err != nil {
		t.Errorf("got %q, %v, want the last answer", got, err)
	}
	worker6.Close()
	if got, err := s.read(t.Context()); err == nil {
		t.Errorf("from a dead worker: got %q, want an error", got)
	}
}
