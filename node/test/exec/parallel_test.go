package exec

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

// names are awkward names of files.
var names = []string{
	"plain.txt", "two  spaces.tar.gz", "it's", `"quoted".x`, "$(touch ran).txt", "`touch ran`", "a;b&c|d>e", "star*", "-n", "--help.x",
	"back\\slash", "tab\tbed", "\xff\xfe.bin", "größe.txt", ".hidden", "d.d/no-extension", "d.d/sub dir/x.y", "{}", "#", "~", "a=b",
}

// advice matches the warnings about arguments that are probably mistakes: blank lines, spaces, and the folder ".".
var advice = regexp.MustCompile(`(?m)^(warning: (line \d+ of |input source \d is empty|on the node, the folder \. )|` +
	`pytasks: files replaced: ).*\n`)

// listing describes all files in a folder, without their times.
func listing(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	check(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		content, _ := os.ReadFile(path) // folders have none
		target, _ := os.Readlink(path)
		all[strings.TrimPrefix(path, dir)] = fmt.Sprintf("%v %x %s", info.Mode(), sha256.Sum256(content), target)
		return nil
	}))
	return all
}

// TestLikeParallel gives the same arguments to both programs, and compares status, output and files.
func TestLikeParallel(t *testing.T) {
	harness.LeaveToTestAll(t)
	if version, _ := exec.Command("parallel", "--version").Output(); !strings.HasPrefix(string(version), "GNU parallel") {
		t.Skip("needs GNU parallel")
	}
	nodes, token := startCluster(t, 1)
	files := map[string]string{
		"show.sh": "#!/bin/sh\nprintf '[%s]' \"$@\"; echo\n", "list": "a\n\nb c\n", "numbers": "1\n2", "out/old": "old",
		"new\nline.txt": "text", "../above.txt": "above", "empty": "",
		"sheet.tsv": "name\treads\r\nfirst one\t d.d/sub dir/x.y\r\nb\tplain.txt\r\n", "sheet.csv": "plain.txt,,1\nit's,x y,2",
	}
	for i, name := range names {
		files[name] = strings.Repeat(name, i)
	}
	for i := range 1200 {
		files["many/"+strconv.Itoa(i)] = strconv.Itoa(i)
	}
	all := append([]string{":::"}, names...)
	with := func(words ...string) []string { return append(words, all...) }
	halting := func(when string) []string {
		return []string{"-j1", "--halt", when, "echo {#}; echo >{#}.ran; exit {}", ":::", "0", "7", "0", "5", "0", "6"}
	}
	for _, test := range []struct {
		args  []string
		stdin string
	}{
		{args: with("./show.sh")},
		{args: with("./show.sh {} {.} {/} {//} {/.} {#} x{}y $PARALLEL_SEQ")},
		{args: with("gzip -9 -k -- {}")},
		{args: with("cat < {} > out/{#}-{/.}.copy; stat -c '%a %y' -- {} >&2")},
		{args: with("mkdir -p new/{//} && cp -p -- {} new/{}")},
		{args: with("-q", "printf", `%s $HOME 'a "{/}"\n`, "{}")},
		{args: with("echo `printf %s {#}` $(printf %s {} | wc -c)")},
		{args: []string{"./show.sh {.} {/} {//} {/.}", ":::", "", "a/", "a//b//", "a/.b", "a.b.", "./x", "/no/such.file"}},
		{args: []string{"./show.sh {2} {1.} {-1/} {}", ":::", "a.x", "b c.y", ":::", "d/1", "2"}},
		{args: []string{"-a", "list", "./show.sh", "::::", "numbers", "-", ":::", "x"}, stdin: "p\nq\n"},
		{args: []string{"./show.sh", ":::", "a", "b", "c", ":::+", "1", "2", ":::", "x", "y", "::::+", "numbers"}},
		{args: []string{"--link", "./show.sh", ":::", "a", "b", "c", ":::", "1", "2"}},
		{args: []string{"-r", "./show.sh {#} {}"}, stdin: "a\n\n b \n"},
		{args: []string{"-0", "cp -- {} {.}.copy; ./show.sh {}"}, stdin: "new\nline.txt\x00plain.txt\x00"},
		{args: []string{`sh -c "wc -c <{}"`, ":::", "two  spaces.tar.gz"}},
		{args: []string{"-I", "@", "./show.sh @ {} {1} {.}", ":::", "a b.c"}},
		{args: []string{"--tag", "seq {1}; echo {2} >&2", ":::", "1", "2", ":::", "x"}},
		{args: []string{"--dry-run", "echo {} {/.}", ":::", "a b/c.d", "e"}},
		{args: []string{":::", "echo a; echo b", "cat plain.txt ../above.txt empty"}},
		{args: []string{"-j2", "sleep 0.{}; echo $(({} * 2))", ":::", "3", "0", "1"}},
		{args: []string{"echo out {}; echo err {} >&2; echo {} > f{}; exit {}", ":::", "0", "1", "75", "255"}},
		{args: append([]string{"exit 1 #", ":::"}, strings.Fields(strings.Repeat("x ", 102))...)},
		{args: []string{"seq {} | gzip -n; seq {} >&2", ":::", "1", "300000"}},
		{args: []string{"cat many/* | cksum; cp -r {} copy; ln -s 7 copy/link; mkdir copy/empty", ":::", "many"}},
		{args: []string{"cat many/*{} | wc -c", ":::", "", "7"}},
		{args: []string{"--header", ":", "-C", `\t`, "cp {reads} {reads/.}-{name}; ./show.sh {1} {}", "::::", "sheet.tsv"}},
		{args: []string{"--tag", "--colsep", ",", "wc -c <{1}; ./show.sh {2} {-1} {3}", "::::", "sheet.csv", ":::", "x, y"}},
		{args: []string{"-n", "2", "./show.sh {#} x{.}y {2} {-1}; cat {}", ":::", "plain.txt", "it's", "list"}},
		{args: []string{"-n2", "-C,", "--dry-run", "echo {3} {}", ":::", "a,b", "c,d", "e,f"}},
		{args: []string{"./show.sh", ":::", "a", "b", "::::", "empty"}},
		{args: []string{"-r", "./show.sh {#} {}", ":::", "a", "", "b", ":::", "1", " "}},
		{args: []string{"--retries", "2", "echo {}; exit {}", ":::", "0", "3"}},
		{args: halting("now,fail=1")}, {args: halting("soon,fail=2")}, {args: halting("1")}, {args: halting("now,fail=9")},
		{args: halting("soon,success=2")}, {args: halting("now,done=1")}, {args: halting("now,done=50%")},
		{args: halting("soon,fail=30%")}, {args: halting("now,fail=90%")},
		{args: []string{"--overwrite", "sed -i s/a/A/ {}; chmod +x {}", ":::", "list", "it's"}},
	} {
		ours, theirs := newUser(t, nodes, token, nil), newUser(t, nodes, token, nil)
		for name, content := range files {
			if !strings.HasPrefix(name, "many/") || strings.Contains(test.args[0], "many") {
				ours.write(name, content)
				theirs.write(name, content)
			}
		}
		theirs.start, theirs.env = []string{"parallel", "--will-cite", "--keep-order"}, append(theirs.env, "PARALLEL_SHELL=bash")
		got := ours.run(test.stdin, test.args...)
		want := theirs.run(test.stdin, slices.DeleteFunc(slices.Clone(test.args), func(w string) bool { return w == "--overwrite" })...)
		if test.args[0] == "-j1" { // each has its own words for a halt
			got.stderr, want.stderr = "", ""
		}
		if got.status != 0 { // only pytasks lists the failures
			got.stderr, _, _ = strings.Cut(got.stderr, "pytasks: these commands have failed")
		}
		got.stderr = advice.ReplaceAllString(got.stderr, "")
		if got != want {
			t.Errorf("%.60q:\ngot  %v\nwant %v", test.args, got, want)
		}
		gotFiles, wantFiles := listing(t, ours.dir), listing(t, theirs.dir)
		for _, name := range slices.Concat(slices.Collect(maps.Keys(gotFiles)), slices.Collect(maps.Keys(wantFiles))) {
			if gotFiles[name] != wantFiles[name] {
				t.Errorf("%.60q: file %q: got %q, want %q", test.args, name, gotFiles[name], wantFiles[name])
			}
		}
	}
}
