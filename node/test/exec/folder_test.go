package exec

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/node/test/harness"
)

func testFolder(t *testing.T, nodes harness.Cluster, token string) {
	u := newUser(t, nodes, token, map[string]string{
		"pyproject.toml": "[tool.pytasks]\nfolder = '.'\n", "data/a": "a\n", "data/old": "", "sub/log": "0\n",
	})
	u.dir += "/sub"
	u.start = slices.Concat([]string{"bash", "-c", `umask 027; exec "$@"`, "bash"}, u.start)
	wantFile := func(name, want string) {
		t.Helper()
		if got := u.read(name); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}

	u.want(result{3, "", "1 new, 1 replaced, 1 deleted"},
		"cd ..; tar cf data.tar data && sed -i s/a/b/ data/a && rm data/old && exit 3")
	wantFile("../data/a", "b\n")
	if _, err := os.Stat(filepath.Join(u.dir, "../data/old")); err == nil {
		t.Error("got data/old, want it deleted")
	}
	if info, err := os.Stat(filepath.Join(u.dir, "../data.tar")); err != nil || info.Mode() != 0o640 {
		t.Errorf("data.tar: got %v, %v, want the mode 0640", info, err)
	}

	resumable := []string{"--run", "folder", "--joblog", "jobs", "echo {} >>log; echo $PYTASKS_TASK_ID", ":::", "1", "2"}
	first := u.run("", resumable...)
	u.want(result{0, first.stdout, "reused 2 results"}, resumable...)
	wantFile("log", "0\n1\n2\n")
	u.write("../data/a", "c\n")
	u.env = append(u.env, "PYTASKS_REUSE=any")
	u.want(result{0, first.stdout, "reused 2 results"}, resumable...)
	u.env = u.env[:len(u.env)-1]
	if got := u.run("", resumable...); got.status != 0 || got.stdout == first.stdout {
		t.Errorf("after a change: got %v, want new tasks", got)
	}

	u.want(result{0, "", "0 new, 1 replaced, 0 deleted"}, "-j1", "sed -i s/^/{}/ ../data/a", ":::", "1", "2")
	wantFile("../data/a", "21c\n")

	u.want(result{}, "--folder=", "--only-inputs", "test ! -e log")
	u.want(result{255, "", `add --folder=""`}, "--output-dir", "out", "ls")
	u.want(result{255, "", "there is no folder"}, "--folder", "missing", "ls")
	u.env = append(u.env, "PATH="+u.dir)
	u.want(result{255, "", "needs Python"}, "ls")
}
