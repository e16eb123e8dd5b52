package fsm

import (
	"io"
	"maps"
	"slices"
	"testing"
)

// inVersion gives a task the version of a folder that begins with a letter.
func inVersion(letter byte) func(*NewTask) {
	return func(n *NewTask) { n.Folder = append([]byte{letter}, make([]byte, 31)...) }
}

func changingFiles(f *Finish) {
	withFile("changes-1", 10)(f)
	f.Files[0].Type = "application/vnd.pytasks.changes"
}

func lettersOf(versions []Stored) string {
	var letters []byte
	for _, v := range versions {
		letters = append(letters, v.Name[0])
	}
	slices.Sort(letters)
	return string(letters)
}

func TestNeededFolders(t *testing.T) {
	m, alpha := sharedMachine(t, Level5), at(place(1, 1))
	want := func(what, letters string) {
		t.Helper()
		if got, err := m.Folders(); err != nil || lettersOf(got) != letters {
			t.Errorf("%s: got the versions %q and the error %v, want %q", what, lettersOf(got), err, letters)
		}
	}
	call := func(i int, run string, letter byte, opts ...func(*Finish)) {
		m.clock++
		m.ok(submit(task(i, inRun(run, 1), inVersion(letter), alpha)), finish(k(i), 1, `1`, opts...))
	}
	m.ok(report("named", 1, 0), submit(task(0, inVersion('w'))))
	call(1, "named", 'a', changingFiles)
	call(2, "named", 'b')
	call(3, "unnamed", 'c', changingFiles)
	want("a waiting task, and the changes of a named run", "aw")
	if e, err := m.Export(io.Discard); err != nil || lettersOf(slices.Collect(maps.Keys(e.Folders))) != "w" {
		t.Errorf("got the export %v and the error %v, want the version of the waiting task", e, err)
	}
	m.clock += receiveMs
	call(4, "named", 'd', changingFiles)
	want("the program has gone on", "dw")
	m.clock += dayMs
	m.ok(report("named", 2, 0))
	call(5, "named", 'e', changingFiles)
	want("another start", "dew")
	m.ok(fetched("named"))
	want("the run is fetched", "w")
}
