package history

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	// finalReaders is how many clients read from each node at the end.
	finalReaders = 4
	// pageSize is the number of tasks on a page of a list.
	pageSize = 500
)

// WaitFinal reads every known task at every node until it is final there, and then once more from
// the node's own state. Then it lists the tasks of each node. It also starts with a list, to find
// tasks whose submit got no response. Call it when the cluster is healthy again. An error means
// that the time was not enough. The history is then incomplete, and Check will report that.
func (w *Workload) WaitFinal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, w.cfg.FinalTimeout)
	defer cancel()
	if listed, ok := w.newWorker().list(ctx, w.cfg.Nodes[0], w.cfg.Name); ok {
		w.ids.addListed(listed)
	}
	ids := w.ids.all()
	var (
		wg     sync.WaitGroup
		mu     sync.Mutex
		missed []string
	)
	for _, n := range w.cfg.Nodes {
		work := make(chan string, len(ids))
		for _, id := range ids {
			work <- id
		}
		close(work)
		var readers sync.WaitGroup
		for range finalReaders {
			k := w.newWorker()
			readers.Go(func() {
				for id := range work {
					if !k.waitFinal(ctx, n, id) {
						mu.Lock()
						missed = append(missed, n.Name+"/"+id)
						mu.Unlock()
					}
				}
			})
		}
		k := w.newWorker()
		wg.Go(func() {
			readers.Wait()
			if _, ok := k.list(ctx, n, w.cfg.Name); !ok {
				mu.Lock()
				missed = append(missed, n.Name+"/list")
				mu.Unlock()
			}
		})
	}
	if w.cfg.GraphRate > 0 {
		w.newWorker().waitGraphs(ctx)
	}
	wg.Wait()
	if len(missed) > 0 {
		return fmt.Errorf("%d tasks or lists could not be read in their final state within %s, such as %s",
			len(missed), w.cfg.FinalTimeout, strings.Join(missed[:min(5, len(missed))], ", "))
	}
	return nil
}

// waitFinal reads a task at a node until it is final, or until the node says that it does not
// exist.
func (k *worker) waitFinal(ctx context.Context, n Node, id string) bool {
	for wait := 20 * time.Millisecond; ctx.Err() == nil; wait = min(2*wait, 2*time.Second) {
		op, a := k.read(ctx, n, id, Linearizable, 0)
		if op.Outcome == OK && (op.Record.Final() || op.Record.Status == Absent) {
			k.read(ctx, n, id, Stale, 0)
			return true
		}
		pause(ctx, max(wait, a.retryAfter))
	}
	return false
}

// list records which tasks of the workload a node lists.
func (k *worker) list(ctx context.Context, n Node, name string) (listed []Listed, ok bool) {
	for wait := 100 * time.Millisecond; ctx.Err() == nil; wait = min(2*wait, 2*time.Second) {
		op := k.begin(List, n)
		op.Consistency = Linearizable
		var a response
		listed, a, ok = k.pages(ctx, n, name)
		if op.Outcome = Unknown; ok {
			op.Outcome, op.Listed = OK, listed
		}
		if k.end(&op, a); ok {
			return listed, true
		}
		pause(ctx, max(wait, a.retryAfter))
	}
	return nil, false
}

// pages reads all pages of a list.
func (k *worker) pages(ctx context.Context, n Node, name string) (listed []Listed, a response, ok bool) {
	for cursor := ""; ; {
		q := url.Values{"limit": {strconv.Itoa(pageSize)}, "consistency": {Linearizable}}
		if cursor != "" {
			q.Set("cursor", cursor)
		}
		a = k.do(ctx, http.MethodGet, n.URL+"/task?"+q.Encode(), nil, "")
		if a.status != http.StatusOK {
			return nil, a, false
		}
		var page struct {
			Items []struct {
				ID   string
				Tags []string
			}
			Next string `json:"next_cursor"`
		}
		if err := json.Unmarshal(a.body, &page); err != nil {
			return nil, a, false
		}
		for _, item := range page.Items {
			for _, tag := range item.Tags {
				number, ours := strings.CutPrefix(tag, name+":")
				if i, err := strconv.Atoi(number); ours && err == nil {
					listed = append(listed, Listed{ID: item.ID, N: i})
				}
			}
		}
		if cursor = page.Next; cursor == "" {
			return listed, a, true
		}
	}
}
