package packs

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks/fetch"
	"pytasks/taskpacks/packdir"
)

// slowDownload is a harness with a server that sends an archive when it can receive from send.
type slowDownload struct {
	*harness
	from      httpapi.PackSource
	send      chan struct{}
	downloads atomic.Int32
}

func newSlowDownload(t *testing.T) *slowDownload {
	s, archive := &slowDownload{harness: newHarness(t), send: make(chan struct{})}, archiveOf(t, "hello", "1", "a")
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.downloads.Add(1)
		select {
		case <-s.send:
			w.Write(archive)
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(func() { s.Close(); server.Close() })
	s.from.URL, s.cfg.Fetch = server.URL, fetch.New(fetch.Config{AllowPrivate: true})
	return s
}

// abandon sends a request that ends at once.
func (s *slowDownload) abandon(user string) {
	ctx, cancel := context.WithCancel(fsm.WithActor(s.t.Context(), &fsm.Actor{User: user}))
	cancel()
	if _, err := s.Install(ctx, s.from); !errors.Is(err, context.Canceled) {
		s.t.Fatalf("got %v, want the end of the request", err)
	}
}

// TestRepeatedDownloadJoins: requests share a download while it runs. A later one gets the archive anew.
func TestRepeatedDownloadJoins(t *testing.T) {
	s := newSlowDownload(t)
	s.abandon("first")
	s.abandon("latest")
	close(s.send)
	s.jobs.running.Wait()
	if n := s.downloads.Load(); n != 1 || s.actor.GetUser() != "latest" {
		t.Errorf("installed by %q after %d downloads, want by the latest after one", s.actor.GetUser(), n)
	}
	if p, err := s.Install(t.Context(), s.from); err != nil || p.Name != "hello" || s.downloads.Load() != 2 {
		t.Errorf("got %q, %v after %d downloads; want the pack after two", p.Name, err, s.downloads.Load())
	}
}

// TestDownloadGetsEarlierFault: an installation fails while a repeated request downloads the same archive again.
func TestDownloadGetsEarlierFault(t *testing.T) {
	s := newSlowDownload(t)
	opening, fail := make(chan struct{}, 2), make(chan struct{})
	s.loader.cfg.Open = func(context.Context, string, string, []string) (*packdir.Opened, error) {
		opening <- struct{}{}
		<-fail
		return nil, errors.New("no such requirement")
	}
	s.abandon("")
	s.send <- struct{}{}
	<-opening
	s.abandon("")
	close(fail)
	waitFor(t, func() error {
		s.jobs.mu.Lock()
		defer s.jobs.mu.Unlock()
		if len(s.jobs.installations) > 0 {
			return errors.New("the installation is under way")
		}
		return nil
	})
	close(s.send)
	if s.jobs.running.Wait(); len(opening) > 0 {
		t.Error("the installation has started again, want its error")
	}
}

func TestDownloadNamesItsLimits(t *testing.T) {
	s := newSlowDownload(t)
	s.loader.cfg.Timeout = time.Millisecond
	if _, err := s.Install(t.Context(), s.from); !strings.Contains(fmt.Sprint(err), "--pack-timeout") {
		t.Errorf("a slow download: got %v, want --pack-timeout", err)
	}
	s.loader.cfg.Timeout, s.cfg.Fetch = time.Minute, fetch.New(fetch.Config{AllowPrivate: true, MaxBytes: 10})
	close(s.send)
	if _, err := s.Install(t.Context(), s.from); !strings.Contains(fmt.Sprint(err), "--max-pack") {
		t.Errorf("a large download: got %v, want --max-pack", err)
	}
}
