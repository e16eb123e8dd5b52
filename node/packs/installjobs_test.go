package packs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pytasks/fsm"
	"pytasks/httpapi"
	"pytasks/taskpacks/packdir"
)

// slowInstall is a harness in virtual time. The pack hello takes until finish is closed to open in version 1.
type slowInstall struct {
	*harness
	archive []byte
	finish  chan struct{}
	opened  atomic.Int32
}

func withSlowInstall(t *testing.T, test func(t *testing.T, s *slowInstall)) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowInstall{harness: newHarness(t), archive: archiveOf(t, "hello", "1", "a"), finish: make(chan struct{})}
		defer s.Close()
		synctest.Wait()
		s.loader.cfg.Open = func(ctx context.Context, dir, name string, packages []string) (*packdir.Opened, error) {
			if strings.Contains(dir, "hello@1+") {
				s.opened.Add(1)
				select {
				case <-s.finish:
				case <-ctx.Done():
					return nil, errors.New("killed")
				}
			}
			return s.openPack(ctx, dir, name, packages)
		}
		test(t, s)
	})
}

// request starts a request for version 1, and returns when that waits.
func (s *slowInstall) request(ctx context.Context) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := s.Install(ctx, httpapi.PackSource{Archive: bytes.NewReader(s.archive)})
		result <- err
	}()
	synctest.Wait()
	return result
}

// abandon sends a request for version 1 that ends before the installation.
func (s *slowInstall) abandon() {
	ctx, cancel := context.WithCancel(s.t.Context())
	result := s.request(ctx)
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		s.t.Fatalf("got %v, want the end of the request", err)
	}
}

func TestInstallOutlastsRequest(t *testing.T) {
	withSlowInstall(t, func(t *testing.T, s *slowInstall) {
		s.abandon()
		close(s.finish)
		synctest.Wait()
		if s.Pack("hello") == nil {
			t.Error("the pack was not installed")
		}
	})
}

// TestRepeatedInstallJoins: a request that comes again gets the outcome of the first, also if that is an error.
func TestRepeatedInstallJoins(t *testing.T) {
	for _, openErr := range []error{nil, errors.New("no such requirement")} {
		withSlowInstall(t, func(t *testing.T, s *slowInstall) {
			s.openErr = openErr
			s.abandon()
			s.abandon()
			result := s.request(t.Context())
			close(s.finish)
			if err := <-result; (err == nil) != (openErr == nil) || s.opened.Load() != 1 {
				t.Errorf("got %v after %d tries, want %v after one", err, s.opened.Load(), openErr)
			}
		})
	}
}

// TestAbandonedInstallYields: an installation that nobody waits for does not replace a later one.
func TestAbandonedInstallYields(t *testing.T) {
	withSlowInstall(t, func(t *testing.T, s *slowInstall) {
		s.abandon()
		later, err := s.Install(t.Context(), httpapi.PackSource{Archive: bytes.NewReader(archiveOf(t, "hello", "2", "a"))})
		close(s.finish)
		synctest.Wait()
		if got := s.Pack("hello").GetCurrent(); err != nil || got != later.Release {
			t.Errorf("the current release is %s, %v; want %s", got, err, later.Release)
		}
	})
}

// TestAbandonedInstallUndoesNothing: it also yields to changes after which the current release is as before.
func TestAbandonedInstallUndoesNothing(t *testing.T) {
	put := func(s *slowInstall, release string) {
		if err := s.PackPut(s.t.Context(), &fsm.PackPut{Name: "hello", Release: release}); err != nil {
			s.t.Fatal(err)
		}
	}
	for what, tt := range map[string]struct {
		current string
		change  func(s *slowInstall)
	}{
		"rollback":     {"0", func(s *slowInstall) { put(s, "2"); put(s, "0") }},
		"same release": {"0", func(s *slowInstall) { put(s, "0") }},
		"removal":      {"", func(s *slowInstall) { put(s, "2"); _ = s.Remove(s.t.Context(), "hello", "", false) }},
	} {
		withSlowInstall(t, func(t *testing.T, s *slowInstall) {
			if tt.current != "" {
				put(s, tt.current)
			}
			s.abandon()
			tt.change(s)
			close(s.finish)
			s.jobs.running.Wait()
			if got := s.Pack("hello").GetCurrent(); got != tt.current {
				t.Errorf("%s: the current release is %q, want %q", what, got, tt.current)
			}
		})
	}
}

// TestInstallHasLatestActor: the audit log names who has kept an installation alive, whether they still wait or not.
func TestInstallHasLatestActor(t *testing.T) {
	for _, waits := range []bool{true, false} {
		withSlowInstall(t, func(t *testing.T, s *slowInstall) {
			for _, user := range []string{"first", "latest"} {
				ctx, cancel := context.WithCancel(fsm.WithActor(t.Context(), &fsm.Actor{User: user}))
				defer cancel()
				if s.request(ctx); user == "first" || !waits {
					cancel()
					synctest.Wait()
				}
			}
			close(s.finish)
			s.jobs.running.Wait()
			if got := s.actor.GetUser(); got != "latest" {
				t.Errorf("the actor is %q, want the latest", got)
			}
		})
	}
}

// TestCloseEndsInstalls: a node that stops does not blame the pack, so that the client tries another node.
func TestCloseEndsInstalls(t *testing.T) {
	withSlowInstall(t, func(t *testing.T, s *slowInstall) {
		result := s.request(t.Context())
		if err := errors.Join(s.Close(), <-result); !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want %v", err, context.Canceled)
		}
	})
}

func TestTooManyInstalls(t *testing.T) {
	withSlowInstall(t, func(t *testing.T, s *slowInstall) {
		s.jobs.mu.Lock()
		for range maxJobs {
			o := &outcome{done: make(chan struct{})}
			_ = s.jobs.start(t.Context(), time.Hour, o, func(ctx context.Context) (httpapi.PackView, error) {
				<-ctx.Done()
				return httpapi.PackView{}, nil
			})
		}
		s.jobs.mu.Unlock()
		if err := <-s.request(t.Context()); !errors.Is(err, errTooManyJobs) {
			t.Errorf("got %v, want %v", err, errTooManyJobs)
		}
	})
}

// TestSlowInstallNamesItsLimit also follows the advice, with a limit of several hours.
func TestSlowInstallNamesItsLimit(t *testing.T) {
	withSlowInstall(t, func(t *testing.T, s *slowInstall) {
		err := <-s.request(t.Context())
		if _, ok := errors.AsType[*httpapi.PackError](err); !ok || strings.Count(err.Error(), "--pack-timeout") != 1 ||
			!strings.Contains(err.Error(), "within 1m") || !strings.Contains(err.Error(), "killed") {
			t.Errorf("got %v, want the limit, its option and the error of the step", err)
		}
		synctest.Wait()
		s.loader.cfg.Timeout = 5 * time.Hour
		time.AfterFunc(4*time.Hour, func() { close(s.finish) })
		if err := <-s.request(t.Context()); err != nil {
			t.Errorf("with a higher limit: %v", err)
		}
	})
}

func TestLateStepHasNoOtherAdvice(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(lateError{time.Minute})
	for _, step := range []error{
		fmt.Errorf("import shop: %w", context.DeadlineExceeded),
		errors.New("import shop: KeyboardInterrupt.\nAdd the missing package to requirements.txt."),
	} {
		got, want := explainLate(ctx, step), lateError{time.Minute}.Error()+". The unfinished step: import shop"
		if got.Error() != want || !errors.Is(got, step) {
			t.Errorf("got %q, want %q, with the cause inside", got, want)
		}
	}
}
