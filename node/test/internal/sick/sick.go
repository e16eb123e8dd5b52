// Package sick has a task that fails on one node for a while, and a load of such tasks. The simulation and the chaos
// tests share it.
package sick

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"pytasks/taskpacks"
)

// Type is the task type of Pack.
const Type = "sick.main.query"

// Query has the arguments of a task.
type Query struct {
	Ms      int64  `json:"ms"`       // how long it takes on a healthy node
	Node    string `json:"node"`     // the sick one
	UntilMs int64  `json:"until_ms"` // when it recovers, in Unix time
	Hangs   bool   `json:"hangs"`    // the task runs into its timeout there, instead of failing at once
}

// Pack returns the pack "sick".
func Pack() taskpacks.Pack {
	return taskpacks.Pack{Name: "sick", Version: "1.0", Funcs: []taskpacks.Func{taskpacks.Define(Type, query)}}
}

func query(ctx context.Context, q Query) (string, error) {
	call, _ := taskpacks.CallFrom(ctx)
	takes := time.Duration(q.Ms) * time.Millisecond
	if call.Node == q.Node && time.Now().UnixMilli() < q.UntilMs {
		if !q.Hangs {
			return "", errors.New("no route to the database")
		}
		takes = time.Hour
	}
	select {
	case <-time.After(takes):
		return call.Node, nil
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
}

// Batch returns the body of a POST /tasks/batch with equal tasks that have a tag.
func (q Query) Batch(count, attempts int, tag string) string {
	args, _ := json.Marshal(q) // it has only plain fields
	task := fmt.Sprintf(`,{"type":%q,"args":%s,"retry":{"max_attempts":%d},"timeout":5,"tags":[%q]}`,
		Type, args, attempts, tag)
	return `{"tasks":[` + strings.Repeat(task, count)[1:] + `]}`
}

// Get returns the body of the answer to a GET request.
type Get func(path string) ([]byte, error)

// Count returns how many tasks with a tag match a query, such as status=FAILURE.
func (get Get) Count(tag, query string) (int, error) {
	var answer struct{ Total int }
	body, err := get("/tasks/count?tag=" + tag + "&" + query)
	if err == nil {
		err = json.Unmarshal(body, &answer)
	}
	return answer.Total, err
}

// Nodes returns the names of the nodes that the cluster shows as sick.
func (get Get) Nodes() (names []string, err error) {
	var answer struct {
		Nodes []struct {
			Name string
			Sick []struct{ Type string }
		}
	}
	body, err := get("/nodes")
	if err == nil {
		err = json.Unmarshal(body, &answer)
	}
	for _, n := range answer.Nodes {
		if len(n.Sick) > 0 {
			names = append(names, n.Name)
		}
	}
	return names, err
}
