package executor

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"pytasks/fsm"
	"pytasks/taskpacks"
)

// timedFuncs has one func for all types. Its release was prepared between two times.
type timedFuncs struct {
	run          taskpacks.Run
	began, ready time.Time
}

func (f timedFuncs) Func(taskType, _ string) (*taskpacks.Func, error) {
	return new(taskpacks.NewFunc(taskpacks.Spec{Name: taskType}, f.run)), nil
}

func (f timedFuncs) Prepared(_, _ string) (began, ready time.Time) { return f.began, f.ready }

// TestUsage runs two tasks of 10 s on one CPU. Both were created 5 s before their assignment, and their release was
// ready 2 s after that.
func TestUsage(t *testing.T) {
	for name, tt := range map[string]struct {
		measured taskpacks.Usage
		want     *fsm.Measured
	}{
		"Go code": {taskpacks.Usage{}, &fsm.Measured{ComputeUs: 10e6}},
		"a worker": {
			taskpacks.Usage{Import: time.Second, Compute: 6 * time.Second, CPU: time.Second, Memory: 7, Succeeded: 2, Failed: 1},
			&fsm.Measured{ImportUs: 1e6, ComputeUs: 6e6, TransferUs: 3e6, CpuUs: 1e6, Memory: 7, Succeeded: 2, Failed: 1},
		},
	} {
		t.Run(name, func(t *testing.T) {
			testExecutor(t, 1, func(t *testing.T, h *harness) {
				h.cfg.Funcs = timedFuncs{func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) {
					time.Sleep(10 * time.Second)
					*taskpacks.UsageFrom(ctx) = tt.measured
					return args, nil
				}, time.Now().Add(-time.Minute), time.Now().Add(-3 * time.Second)}
				tasks := []*fsm.Task{newTask(1, "f", 1), newTask(2, "f", 1)}
				for _, task := range tasks {
					task.Release, task.CreatedMs, task.AssignedMs = "1", 1000, 6000
				}
				h.assign(tasks...)
				for range 20 {
					time.Sleep(time.Second)
					h.LeaderAnswered(0)
				}
				h.wantReports(2, 0)
				for i, f := range h.finished {
					tt.want.Worker, tt.want.EnvironmentUs, tt.want.QueuedUs = 1, 2e6, int64(i)*10e6
					if !proto.Equal(f.Usage, tt.want) {
						t.Errorf("task %d has used %v, want %v", i, f.Usage, tt.want)
					}
				}
			})
		})
	}
}

// TestWorkerNumbers checks that attempts that run at once have different numbers, and that the lowest is used again.
func TestWorkerNumbers(t *testing.T) {
	testExecutor(t, 3, func(t *testing.T, h *harness) {
		tasks := []*fsm.Task{newTask(1, "blocks", 1), newTask(2, "blocks", 1), newTask(3, "echo", 1), newTask(4, "echo", 1)}
		for _, task := range tasks {
			task.Run = "r" // otherwise, they are too short to be measured
		}
		first := tasks[0]
		h.assign(first, tasks[1])
		h.assign(tasks[2])
		h.setStatus(first, fsm.Status_REVOKED)
		h.wantReports(1, 0)
		h.assign(tasks[3])
		h.unblock()
		h.wantReports(3, 0)
		var got []uint32
		for _, f := range h.finished {
			got = append(got, f.Usage.GetWorker())
		}
		if want := []uint32{3, 1, 2}; !slices.Equal(got, want) {
			t.Errorf("got the workers %v, want %v", got, want)
		}
	})
}

// TestNoUsageBelowLevel4 checks a cluster during an upgrade, whose leader would refuse the result.
func TestNoUsageBelowLevel4(t *testing.T) {
	testExecutor(t, 1, func(t *testing.T, h *harness) {
		h.cfg.Level = func() uint32 { return fsm.Level3 }
		h.assign(newTask(1, "echo", 1))
		if h.wantReports(1, 0); h.finished[0].Usage != nil {
			t.Errorf("got %v, want no usage", h.finished[0].Usage)
		}
	})
}
