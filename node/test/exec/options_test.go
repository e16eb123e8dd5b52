package exec

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"testing"

	"pytasks/node/test/harness"
)

func testHalt(t *testing.T, nodes harness.Cluster, token string) {
	u := newUser(t, nodes, token, map[string]string{
		"sheet.csv": "\ufeffname,file\r\n\"a, 1\",x\r\nb,y\r\nc,z\r\n", "x": "ok\n", "y": "bad\n", "z": "ok\n",
	})
	args := strings.Fields("-j1 --csv --header : --tag --joblog log --halt soon,fail=1 grep ok {file} :::: sheet.csv")
	u.want(result{1, "a, 1 x\tok\n", "halted at command 2, after 2 of 3"}, args...)
	u.write("y", "ok now\n")
	u.want(result{0, "b y\tok now\nc z\tok\n", ""}, append([]string{"--resume-failed"}, args...)...)

	two := []string{"-j2", "--cpu", "0.1", "--halt"}
	u.want(result{4, "", "after 1 of 3"}, append(two, "now,fail=1", ":::", "exec sleep 600", "exit 4", "echo never")...)
	u.want(result{0, "won\n", "halted"}, append(two, "now,success=1", ":::", "exec sleep 600", "echo won", "echo never")...)
	u.want(result{4, "late\n", "after 2 of 3"},
		append(two, "soon,fail=1", ":::", "sleep 3; echo late", "sleep 1; exit 4", "echo never")...)

	// Without --joblog, too, a halted run can go on.
	args = []string{"-j1", "--halt", "now,success=1", "echo", ":::", "1", "2"}
	u.want(result{0, "1\n", "add --resume to"}, args...)
	u.want(result{0, "2\n", ""}, append([]string{"--resume"}, args...)...)
}

func testShell(t *testing.T, nodes harness.Cluster, token string) {
	u := newUser(t, nodes, token, map[string]string{"in": "a\n", "suffix": "b\n", "../bin/tac": "#!/bin/sh\necho mine"})
	u.env = append(u.env, "BASH_FUNC_sum%%=() { both $1\n}", "BASH_FUNC_both%%=() { cat $1 suffix\n}",
		"BASH_FUNC_unused%%=() { :\n}", "PATH="+u.dir+"/../bin:"+os.Getenv("PATH"))
	u.want(result{0, "a\nb\n", ""}, "sum", ":::", "in")
	u.want(result{0, "0\n", ""}, "declare -F | grep -c unuse[d] || true")
	u.want(result{0, "a\n", "nodes use their own PATH"}, "tac in")
}

// testProxy sends more than a proxy allows in one request.
func testProxy(t *testing.T, nodes harness.Cluster, token string) {
	const limit = 64 << 10
	target, err := url.Parse(nodes[0].URL)
	check(t, err)
	pass := httputil.NewSingleHostReverseProxy(target)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > limit {
			_, _ = io.Copy(io.Discard, r.Body)
			http.Error(w, "<html>too large</html>", http.StatusRequestEntityTooLarge)
			return
		}
		pass.ServeHTTP(w, r)
	}))
	defer proxy.Close()
	u := newUser(t, nodes, token, map[string]string{"big": strings.Repeat("x", limit+1)})
	u.start[3] = proxy.URL
	for i := range 50 {
		u.write(fmt.Sprint("data/", i), fmt.Sprintf("%4000d", i))
	}
	u.want(result{0, fmt.Sprintln(50 * 4000), ""}, "cat data/* | wc -c; test -d data")
	long := strings.Fields(strings.Repeat(strings.Repeat("y", 20_000)+" ", 8))
	u.want(result{0, strings.Repeat("20001\n", 8), ""}, append([]string{"echo {} | wc -c", ":::"}, long...)...)
	u.want(result{255, "", "send big: "}, "cat big")
}
