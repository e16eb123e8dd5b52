package folders

import (
	"bufio"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// newProgramTree returns the tree of a submitted program. It has the file "model", which is a link to the shelf.
func newProgramTree(t *testing.T) *tree {
	t.Helper()
	n := &testNode{t: t}
	n.all = []*testNode{n}
	n.open(Config{
		Dir: t.TempDir(), TreeDir: t.TempDir(), NodeID: "a", Cluster: n, Logger: slog.New(slog.DiscardHandler),
		Spare: func() int64 { return 1 << 40 }, Reserve: n.reserve, Needed: n.listUnfinished,
	})
	t.Cleanup(func() { n.Close() })
	tr, err := newTree(&shelf{store: n.Store}, "/project")
	must(t, err)
	t.Cleanup(tr.remove)
	tr.openings, tr.marks, tr.swaps = newOpenings(), map[string]mark{}, map[string]swap{}
	shelved := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(shelved, []byte("old"), 0o644))
	must(t, os.Chtimes(shelved, time.Time{}, time.Unix(1, 0)))
	must(t, os.Link(shelved, tr.top+"/project/model"))
	var linked, now unix.Stat_t
	must(t, unix.Stat(shelved, &linked))
	for other := t.TempDir(); now.Ctim.Nano() <= linked.Ctim.Nano(); { // until a copy would get another change time
		must(t, errors.Join(os.Chmod(other, 0o700), unix.Stat(other, &now)))
	}
	return tr
}

// The test plays the trap and the kernel for one call of open, so that a look can come at each moment of it.
func TestALookDuringOpenDoesNotHideAKill(t *testing.T) {
	for _, moment := range []string{"copied", "continued", "emptied"} {
		t.Run(moment, func(t *testing.T) {
			tr := newProgramTree(t)
			file := tr.top + "/project/model"
			program := exec.CommandContext(t.Context(), "sh", "-c", `read go; exec 3> "$0"; echo; read never`, file)
			in, err := program.StdinPipe()
			must(t, err)
			out, err := program.StdoutPipe()
			must(t, err)
			must(t, program.Start())
			pids := []int{program.Process.Pid}

			must(t, tr.before(access{
				path: file, mark: written, needsCopy: true, truncates: true, onlyWrites: true, thread: pids[0],
				processes: func() []int { // the node calls this after it has copied the file
					if moment == "copied" {
						tr.Look(pids)
					}
					return pids
				},
			}))
			if moment == "emptied" {
				must(t, os.Truncate(file, 0))
			}
			if moment != "copied" {
				tr.Look(pids)
			}
			fmt.Fprintln(in)
			_, err = bufio.NewReader(out).ReadString('\n')
			must(t, err)
			if moment == "emptied" { // only a later look can tell this from a file that was closed at once
				tr.Look(pids)
			}

			must(t, program.Process.Kill())
			_ = program.Wait()
			if tr.reviewOpenings(); !tr.openingOf("model").isCut {
				t.Error("got a whole file, want one that was cut short")
			}
		})
	}
}
