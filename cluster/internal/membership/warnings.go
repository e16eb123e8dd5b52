package membership

import (
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// WarnEvery is how often the same warning is logged.
const WarnEvery = time.Minute

// Warnings limits how often warnings about other nodes are logged, and counts nodes that fail to
// authenticate.
type Warnings struct {
	log *slog.Logger

	mu         sync.Mutex
	last       map[string]time.Time // when each subject was last logged; guarded by mu
	suppressed map[string]int       // failures since then that were not logged; guarded by mu
	Failures   *prometheus.CounterVec
}

func newWarnings(log *slog.Logger) *Warnings {
	authFailures := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "pytasks_cluster_strangers_total",
		Help: "Failures because one side has another secret or none: gossip and calls from others; dials and joins " +
			"by this node.",
	}, []string{"what"})
	for _, what := range []string{"gossip", "calls", "dials", "join"} {
		authFailures.WithLabelValues(what) // so that the series exists from the start
	}
	return &Warnings{
		log: log, last: map[string]time.Time{}, suppressed: map[string]int{}, Failures: authFailures,
	}
}

// Due reports whether it is time to log a warning about a subject again. If so, it resets the time.
func (w *Warnings) Due(what string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	due := now.Sub(w.last[what]) >= WarnEvery
	if due {
		w.last[what] = now
	}
	return due
}

// AuthFailed counts and logs a failed authentication. what is "gossip" or "calls" if another node
// tried to reach this one, "dials" if a node that this one dialled is not in its cluster, and
// "join" if another node did not let this one join.
func (w *Warnings) AuthFailed(what, text string) {
	w.Failures.WithLabelValues(what).Inc()
	due := w.Due(what)
	w.mu.Lock()
	skipped := w.suppressed[what]
	if due {
		w.suppressed[what] = 0
	} else {
		w.suppressed[what]++
	}
	w.mu.Unlock()
	if !due {
		w.log.Debug("authentication between nodes failed", "what", what, "err", text)
		return
	}
	message := "a node with another secret, or with none, tried to connect to this node"
	switch what {
	case "dials":
		message = "the node at a member's address has another secret, or none"
	case "join":
		message = "a node closed the connection when this one tried to join: check that --join uses its gossip port, " +
			"not its HTTP or cluster port, and that both nodes have the same --secret-file; without one, both must run as the " +
			"same user on the same machine"
	}
	w.log.Warn(message, "what", what, "err", text, "left_out", skipped)
}
