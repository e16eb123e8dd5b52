package process

import (
	"context"
	"slices"
	"strings"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/workers"
)

// kind is what a worker was started for. It runs only calls of the same kind.
type kind struct {
	procgroup.Resources
	owner       string // see Pool.CallFor
	account     string // whose ~/.cache it has; "" unless each user has their own
	startEnv    string // Request.StartEnv, each followed by a zero byte
	concurrency int    // 0 if it runs one call at a time
	folder      string // taskpacks.Folder.Group; "" without one
	family      string // taskpacks.Folder.Family; "" without one
	callEnv     string // what all Request.Env of a shared or kept worker have in common
	start       string // Request.Start
	watchedFor  string // taskpacks.Outside.Group; "" without one
	isKept      bool   // Request.Keep
}

func kindOf(ctx context.Context, owner string, req *Request) kind {
	k := kind{Resources: procgroup.ResourcesOf(ctx), owner: owner, start: req.Start, isKept: req.Keep}
	if req.Keep { // it may have loaded something with a secret
		k.callEnv = commonEnv(req)
	}
	call, _ := taskpacks.CallFrom(ctx)
	if call.Folder != nil {
		k.folder, k.family = call.Folder.Group(), call.Folder.Family()
	}
	if call.Outside != nil {
		k.watchedFor = call.Outside.Group
	}
	if len(req.StartEnv) > 0 {
		k.startEnv = strings.Join(slices.Sorted(slices.Values(req.StartEnv)), "\x00") + "\x00"
	}
	return k
}

// env returns the variables that a worker of this kind has from its start.
func (k kind) env() []string {
	return strings.FieldsFunc(k.startEnv, func(r rune) bool { return r == 0 })
}

// replaces reports whether k has the same variables as old, but with other values.
func (k kind) replaces(old kind) bool {
	return k.startEnv != old.startEnv && k.owner == old.owner && slices.EqualFunc(k.env(), old.env(), func(a, b string) bool {
		name, _, _ := strings.Cut(a, "=")
		return strings.HasPrefix(b, name+"=")
	})
}

// sharedKind returns the kind of a worker that many calls share. They also share its environment.
func sharedKind(k kind, req *Request) kind {
	k.concurrency, k.callEnv = req.Concurrency, commonEnv(req)
	return k
}

// commonEnv returns the entries of Request.Env that do not differ for each call.
func commonEnv(req *Request) string {
	env := slices.DeleteFunc(slices.Clone(req.Env), func(v string) bool { return strings.HasPrefix(v, tokenVariable) })
	slices.Sort(env)
	return strings.Join(env, "\x00")
}

// tokenVariable is the only entry of Request.Env that may differ between the calls of a shared or kept worker.
const tokenVariable = "PYTASKS_TOKEN="

// worker is a worker of a Pool.
type worker struct {
	*workers.Worker
	kind // of its calls

	earlier []string    // the folders of the latest starts that it has left; see kind.folder
	idle    *time.Timer // calls Pool.expire; nil until it is idle for the first time
	idleAt  time.Time   // when it last became idle; guarded by the pool's mu
	spare   bool        // the kernel knows that it is idle; guarded by the pool's mu
}
