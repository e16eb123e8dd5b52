package exec

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"pytasks/node/test/harness"
)

// testLinksAndModes runs the same commands with bash on this machine, and compares status, output and files.
func testLinksAndModes(t *testing.T, nodes harness.Cluster, token string) {
	withLinks := func(t *testing.T) *user {
		u := newUser(t, nodes, token, map[string]string{"real/a": "a\n", "real/sub/b": "b\n", "../above": "above\n"})
		for name, target := range map[string]string{
			"file": "real/a", "chain": "file", "folder": "real/sub", "real/sub/up": "../a", "broken": "nothing",
			"loop": "loop", "out": "../above", "tree": "real",
			"absolute": u.dir + "/real/a", "mounted": u.dir + "/real/sub",
		} {
			check(t, os.Symlink(target, filepath.Join(u.dir, name)))
		}
		return u
	}
	for _, test := range []struct{ umask, command string }{
		{"022", "stat -c %F file; readlink file; cat file"},
		{"022", "readlink chain out broken loop; cat chain out"},
		{"022", "cp -P file copy; cp file content"},
		{"022", "echo more >>chain"},
		{"022", "echo new >broken"},
		{"022", "find tree tree/ | sort; cat folder/b folder/up folder/../a; echo c >folder/c"},
		{"022", "tar cf - file real/sub/up real | tar tvf - | cut -c1 | sort"},
		{"022", "cat mounted/b"},
		{"077", "umask; mkdir -p new/inner; echo a >new/inner/a; cp real/a copy; stat -c %a new copy"},
		{"002", "umask; mkdir -p new/inner; echo a >new/inner/a; touch new/{1..40}"},
	} {
		ours, theirs := withLinks(t), withLinks(t)
		withUmask := []string{"bash", "-c", "umask " + test.umask + `; exec "$@"`, "bash"}
		ours.start = slices.Concat(withUmask, ours.start, []string{"--overwrite"})
		theirs.start = slices.Concat(withUmask, []string{"bash", "-c"})
		ran, local := ours.run("", test.command), theirs.run("", test.command)
		if ran.stderr = advice.ReplaceAllString(ran.stderr, ""); ran != local {
			t.Errorf("%s:\ngot  %v\nwant %v", test.command, ran, local)
		}
		got, want := listing(t, ours.dir), listing(t, theirs.dir)
		for _, name := range []string{"/absolute", "/mounted"} { // their targets differ
			got[name], want[name] = "", ""
		}
		if !maps.Equal(got, want) {
			t.Errorf("%s:\ngot the files %v\nwant %v", test.command, got, want)
		}
	}

	u := withLinks(t)
	u.want(result{0, "regular file\na\n", "absolute is a link"}, "stat -c %F absolute; cat absolute")
	u.want(result{0, "a\n", "mounted/up is a link"}, "cat mounted/up")
	u.want(result{0, u.dir + "/real/a\n", ""}, "--shared", u.dir, "readlink absolute")

	u.start = slices.Concat([]string{"bash", "-c", `umask 027; exec "$@"`, "bash"}, u.start)
	u.want(result{}, "--output-dir", "results/new", "echo c >real/sub/c")
	for name, info := range listing(t, u.dir+"/results") {
		if mode := info[:10]; mode != "drwxr-x---" && mode != "-rw-r-----" {
			t.Errorf("results%s has the mode %s, want one for the umask 027", name, mode)
		}
	}
}
