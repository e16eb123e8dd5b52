package backup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"pytasks/node/backup/format"
)

// testSource writes snapshots of the given text, and returns err.
type testSource struct {
	text  string
	err   error
	saves atomic.Int64
}

func (s *testSource) SaveWhenIdle(_ context.Context, w io.Writer) (format.Header, error) {
	s.saves.Add(1)
	_, err := io.WriteString(w, s.text)
	return format.Header{}, errors.Join(err, s.err)
}

func (s *testSource) SizeEstimate() int64 { return 500 }

// openTestSchedule returns a schedule that writes a backup every hour and keeps three, and its log.
func openTestSchedule(t *testing.T, dir string, source Source) (*Schedule, *strings.Builder) {
	t.Helper()
	log := &strings.Builder{}
	s, err := OpenSchedule(ScheduleConfig{
		Every: time.Hour, Keep: 3, Dir: dir, Node: "n1", MinFree: 100, Now: time.Now,
		Free: func(string) (int64, error) { return 1000, nil }, Logger: slog.New(slog.NewTextHandler(log, nil)),
	}, source)
	if err != nil {
		t.Fatal(err)
	}
	return s, log
}

// value returns the value of a gauge or a counter.
func value(t *testing.T, c prometheus.Collector) float64 {
	t.Helper()
	r := prometheus.NewRegistry()
	r.MustRegister(c)
	families, err := r.Gather()
	if err != nil || len(families) != 1 {
		t.Fatalf("got %d metrics, error %v, want 1", len(families), err)
	}
	m := families[0].Metric[0]
	return m.GetGauge().GetValue() + m.GetCounter().GetValue()
}

// TestSchedule: backups are written at regular intervals, also across restarts. The newest ones of
// this node are kept, and files of others are left alone.
func TestSchedule(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new", "directory[1]") // not a pattern
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	others := []string{"n1-19990101T000000Z.snapshot.old", "n11-19990101T000000Z.snapshot", "notes"}
	for _, name := range append(others, "n1-19990101T000000Z.snapshot.part") {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		run := func(hours int) (*Schedule, *strings.Builder) {
			s, log := openTestSchedule(t, dir, &testSource{text: "saved"})
			joined := time.Now().Add(time.Minute)
			ctx, stop := context.WithCancel(t.Context())
			done := make(chan struct{})
			go func() { _ = s.Run(ctx, func() bool { return !time.Now().Before(joined) }); close(done) }()
			time.Sleep(time.Duration(hours)*time.Hour + 30*time.Minute)
			stop()
			<-done
			return s, log
		}
		first := time.Now().Add(time.Minute)
		s, log := run(4) // one at once, and four more
		var want []string
		for i := 2; i < 5; i++ {
			want = append(want, "n1-"+first.Add(time.Duration(i)*time.Hour).UTC().Format(timeFormat)+".snapshot")
		}
		if got := files(t, dir); !slices.Equal(got, slices.Sorted(slices.Values(append(want, others...)))) {
			t.Errorf("got files %v, want %v and %v", got, want, others)
		}
		last := float64(first.Add(4 * time.Hour).Unix())
		written, at, size := strings.Count(log.String(), "backup written"), value(t, s.lastSuccess), value(t, s.size)
		if written != 5 || at != last || size != 5 {
			t.Errorf("got %d backups, the last at %v with %v bytes, want 5, at %v with 5 bytes",
				written, at, size, last)
		}
		if s, log = run(0); strings.Contains(log.String(), "backup written") { // the next is due in half an hour
			t.Errorf("a restart caused an extra backup: %s", log)
		}
		if got := value(t, s.lastSuccess); got != last {
			t.Errorf("after a restart: got last backup at %v, want %v", got, last)
		}
		if _, log = run(0); strings.Count(log.String(), "backup written") != 1 {
			t.Errorf("got log %s, want one backup when it is due", log)
		}
	})
}

// TestScheduleFailures: a failed backup leaves no file. It is logged, counted and tried again, at
// growing intervals. A backup never fills the disk.
func TestScheduleFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := &testSource{text: "half", err: errors.New("connection lost")}
		s, log := openTestSchedule(t, t.TempDir(), source)
		var free atomic.Int64
		free.Store(1000)
		s.cfg.Free = func(string) (int64, error) { return free.Load(), nil }
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() { _ = s.Run(ctx, func() bool { return true }); close(done) }()
		time.Sleep(10 * time.Minute) // tries after 0, 1, 3 and 7 minutes
		synctest.Wait()
		if got := files(t, s.cfg.Dir); len(got) > 0 || source.saves.Load() != 4 || value(t, s.failures) != 4 ||
			!strings.Contains(log.String(), "connection lost") {
			t.Errorf("got files %v and %d tries, want none and 4: %s", got, source.saves.Load(), log)
		}
		free.Store(599)
		time.Sleep(10 * time.Minute) // tries after 15 minutes
		synctest.Wait()
		for _, want := range []string{
			"599 B are free", "may take 500 B", "100 B must stay free", "--backup-keep", "--backup-dir",
		} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("full disk: got log %s, want %q in it", log, want)
			}
		}
		if got := source.saves.Load(); got != 4 {
			t.Errorf("full disk: got %d tries to write, want 4", got)
		}
		stop()
		<-done
	})
}

func TestOpenScheduleFails(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := OpenSchedule(ScheduleConfig{Dir: file, Logger: slog.New(slog.DiscardHandler)}, nil)
	if err == nil || !strings.Contains(err.Error(), "--backup-dir: ") {
		t.Errorf("got %v, want an error about --backup-dir", err)
	}
}
