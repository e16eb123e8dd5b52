package telemetry

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

const repeatAfter = 30 * time.Second // how often the same line is logged; repetitions are logged at debug level

// noPeers is what raft logs while a node is not in a cluster yet. WaitingReason explains that better.
const noPeers = "no known peers, aborting election"

// limiter suppresses repeated lines. Without it, raft and memberlist log the same one ten times a
// second while a node is down.
type limiter struct {
	mu   sync.Mutex
	last map[string]time.Time // guarded by mu; the libraries have a bounded number of messages
}

// level returns the level at which to log msg.
func (l *limiter) level(level slog.Level, msg string) slog.Level {
	if level < slog.LevelInfo {
		return level
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Sub(l.last[msg]) < repeatAfter {
		return slog.LevelDebug
	}
	if len(l.last) > 1000 {
		clear(l.last)
	}
	l.last[msg] = now
	return level
}

// raftLog passes raft's log to slog, one level lower: what raft calls an error heals by itself or
// is reported by package cluster.
type raftLog struct {
	log     *slog.Logger
	implied []any
	limit   *limiter
}

// RaftLogger returns a logger for raft that writes to l.
func RaftLogger(l *slog.Logger) hclog.Logger {
	return &raftLog{log: l, limit: &limiter{last: make(map[string]time.Time)}}
}

// Log and the methods below implement hclog.Logger.
func (r *raftLog) Log(level hclog.Level, msg string, args ...any) {
	to := slog.LevelDebug
	if level >= hclog.Error {
		to = slog.LevelWarn
	} else if level == hclog.Warn {
		to = slog.LevelInfo
	}
	if msg == noPeers {
		to = slog.LevelDebug
	}
	if ctx := context.Background(); r.log.Enabled(ctx, to) {
		for i, arg := range args {
			if f, ok := arg.(hclog.Format); ok && len(f) > 0 {
				args[i] = fmt.Sprintf(fmt.Sprint(f[0]), f[1:]...)
			}
		}
		r.log.Log(ctx, r.limit.level(to, msg), "raft: "+msg, args...)
	}
}

func (r *raftLog) Trace(msg string, args ...any) { r.Log(hclog.Trace, msg, args...) }
func (r *raftLog) Debug(msg string, args ...any) { r.Log(hclog.Debug, msg, args...) }
func (r *raftLog) Info(msg string, args ...any)  { r.Log(hclog.Info, msg, args...) }
func (r *raftLog) Warn(msg string, args ...any)  { r.Log(hclog.Warn, msg, args...) }
func (r *raftLog) Error(msg string, args ...any) { r.Log(hclog.Error, msg, args...) }

func (r *raftLog) enabled(l slog.Level) bool { return r.log.Enabled(context.Background(), l) }
func (r *raftLog) IsTrace() bool             { return false }
func (r *raftLog) IsDebug() bool             { return r.enabled(slog.LevelDebug) }
func (r *raftLog) IsInfo() bool              { return r.enabled(slog.LevelDebug) }
func (r *raftLog) IsWarn() bool              { return r.enabled(slog.LevelInfo) }
func (r *raftLog) IsError() bool             { return r.enabled(slog.LevelWarn) }

func (r *raftLog) ImpliedArgs() []any { return r.implied }
func (r *raftLog) With(args ...any) hclog.Logger {
	return &raftLog{log: r.log.With(args...), implied: append(r.implied[:len(r.implied):len(r.implied)],
		args...), limit: r.limit}
}
func (r *raftLog) Name() string                   { return "raft" }
func (r *raftLog) Named(string) hclog.Logger      { return r }
func (r *raftLog) ResetNamed(string) hclog.Logger { return r }
func (r *raftLog) SetLevel(hclog.Level)           {}
func (r *raftLog) GetLevel() hclog.Level          { return hclog.Info }
func (r *raftLog) StandardLogger(*hclog.StandardLoggerOptions) *log.Logger {
	return slog.NewLogLogger(r.log.Handler(), slog.LevelDebug)
}
func (r *raftLog) StandardWriter(*hclog.StandardLoggerOptions) io.Writer { return io.Discard }

// gossipLog passes memberlist's lines, such as "[WARN] memberlist: text", to slog.
type gossipLog struct {
	log      *slog.Logger
	limit    *limiter
	reported func(line string) bool
}

// GossipLogger returns a logger for memberlist that writes to l. It calls reported with the text of
// each line. If that returns true, the caller has reported the problem itself, and the line is logged
// at debug level.
func GossipLogger(l *slog.Logger, reported func(line string) bool) *log.Logger {
	return log.New(&gossipLog{log: l, limit: &limiter{last: make(map[string]time.Time)}, reported: reported}, "", 0)
}

// Write logs one line.
func (g *gossipLog) Write(line []byte) (int, error) {
	n := len(line)
	line = bytes.TrimRight(line, "\n")
	level := slog.LevelDebug // "[INFO]" and "[DEBUG]"
	if tag, rest, ok := bytes.Cut(line, []byte("] ")); ok {
		switch string(tag) {
		case "[ERR", "[ERROR":
			level = slog.LevelWarn
		case "[WARN":
			level = slog.LevelInfo
		}
		line = bytes.TrimPrefix(rest, []byte("memberlist: "))
	}
	if g.reported(string(line)) {
		level = slog.LevelDebug
	}
	if ctx := context.Background(); g.log.Enabled(ctx, level) {
		key, _, _ := bytes.Cut(line, []byte(":"))
		g.log.Log(ctx, g.limit.level(level, string(key)), "gossip: "+string(line))
	}
	return n, nil
}
