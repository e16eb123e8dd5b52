package folders

import (
	"pytasks/node/internal/outside"
	"pytasks/taskpacks"
)

// outsideWatch implements taskpacks.OutsideWatch. A process can have only one trap, so it uses that of a tree.
type outsideWatch struct {
	*outside.Watch
	stop func() // ends its own trap; nil without one
}

// WatchOutside returns what makes a trap report to w.
func WatchOutside(w *outside.Watch) taskpacks.OutsideWatch { return &outsideWatch{Watch: w} }

// Start implements taskpacks.OutsideWatch.
func (w *outsideWatch) Start(folder taskpacks.FolderCopy, hasOwnUser bool) {
	var err error
	if t, ok := folder.(*tree); ok {
		t.outside = w.Watch
	} else if w.stop, err = startTrap(nil, w.Watch, hasOwnUser, nil); err != nil {
		w.LoseSight()
	}
}

// Stop implements taskpacks.OutsideWatch.
func (w *outsideWatch) Stop() {
	if w.stop != nil {
		w.stop()
	}
}
