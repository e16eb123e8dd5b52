package ids

import (
	"strings"

	"github.com/google/uuid"
)

// The cluster levels that clients compare with. Package fsm explains them.
const (
	Level3 uint32 = 3
	Level4 uint32 = 4
	Level5 uint32 = 5
)

// The reasons of failures that clients act on. Package fsm has all reasons.
const (
	ReasonWorkerLost   = "worker_lost"
	ReasonRunCancelled = "run_cancelled"
)

// retryNamespace is the UUID namespace for the ids of retries. It must never change: otherwise a
// task that was retried before an upgrade could be retried again.
var retryNamespace = uuid.MustParse("c5a9a3f1-2f0b-4d55-9d1e-3f6f0f5c2a77")

// RetryID returns the id for the retry of the task with this id. It is always the same, so two
// requests to retry a task queue it only once.
func RetryID(id string) string { return uuid.NewSHA1(retryNamespace, []byte(id)).String() }

// PackKey returns what a node needs to run a task: "pack" for a pack that is compiled into the
// nodes, or "pack@release" for an installed one.
func PackKey(taskType, release string) string {
	if release == "" {
		return PackOf(taskType)
	}
	return PackOf(taskType) + "@" + release
}

// PackOf returns the pack of a task type: the text before the first dot.
func PackOf(taskType string) string {
	pack, _, _ := strings.Cut(taskType, ".")
	return pack
}
