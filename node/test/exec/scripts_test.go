package exec

import (
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func TestUnnamedInputs(t *testing.T) {
	harness.SkipIfShort(t)
	nodes, token := startCluster(t, 1)

	t.Run("a script appends", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{
			"job": "#!/bin/sh\necho $1 >>results.csv", "computed": "#!/bin/sh\necho $1 >>$(echo results).csv",
			"results.csv": "header\n",
		})
		u.want(result{0, "", "files replaced: 1."}, "--overwrite", "./job", ":::", "1")
		u.want(result{1, "", "also written by command 1"}, "--overwrite", "./job", ":::", "2", "3")
		u.want(result{1, "", "did not get it"}, "--overwrite", "./computed", ":::", "4")
		u.want(result{255, "", "did not get it"}, "--overwrite", "--only-inputs", "echo 5 >>results.csv")
		u.want(result{0, "", "files replaced: 1."}, "--overwrite", "--input", "results.csv", "./computed", ":::", "6")
		if got, want := u.read("results.csv"), "header\n1\n2\n6\n"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})

	t.Run("a script reads", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{
			"job": "#!/bin/bash\n[ -f settings.sh ] && . settings.sh\necho $DT ${N:-0}", "settings.sh": "DT=0.5",
		})
		u.env = append(u.env, "N=9")
		u.want(result{0, "0.5 0\n", "add --env N"}, "./job")
		u.want(result{0, "0.5 9\n", ""}, "--env", "N", "./job")
	})

	t.Run("a pipeline hides a missing file", func(t *testing.T) {
		u := newUser(t, nodes, token, map[string]string{"A_R1": "a\n", "A_R2": "b\n"})
		args := []string{"f={}; cat $f ${f/R1/R2} | grep -c [ab]", ":::", "A_R1"}
		u.want(result{0, "1\n", "did not find A_R2"}, args...)
		u.want(result{0, "2\n", ""}, append([]string{"--input", "A_R2"}, args...)...)
		if got := u.run("", "cat nowhere | cat"); strings.Contains(got.stderr, "warning") {
			t.Errorf("got %v, want no warning for a file that is missing here, too", got)
		}
	})
}
