package isolation

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"pytasks/node/test/harness"
)

// seen is what the tasks of the pack inputs say about a file.
type seen struct {
	SHA256, Path string
	Inode        uint64
}

func (n *node) see(task, args string) (s seen) {
	n.T.Helper()
	done := n.RunTask("inputs.main."+task, args)
	if err := json.Unmarshal(done.Result, &s); err != nil || s.Inode == 0 {
		n.T.Fatalf("%s ended as %s", task, done.Raw)
	}
	return s
}

// checkStored checks that the node's file for a text is intact, and returns its inode.
func (n *node) checkStored(text string) uint64 {
	n.T.Helper()
	got, err := os.ReadFile(n.BlobFile(text))
	if err != nil || string(got) != text {
		n.T.Fatalf("the stored file begins with %.20q (%v), want %.20q", got, err, text)
	}
	info, err := os.Stat(n.BlobFile(text))
	if err != nil {
		n.T.Fatal(err)
	}
	return info.Sys().(*syscall.Stat_t).Ino
}

// TestSharedFiles: tasks use the node's own copy of a file only if they cannot change it.
func TestSharedFiles(t *testing.T) {
	harness.SkipIfShort(t)
	for _, c := range []struct {
		platform
		mode                    string
		linksFiles, linksValues bool
	}{
		{rootNode, "default", true, true}, {accountNode, "default", true, true}, {userNode, "default", false, true},
		{rootNode, "off", false, false}, {userNode, "off", false, false},
	} {
		t.Run(c.name+" "+c.mode, func(t *testing.T) {
			n := c.newNode(t, c.mode)
			n.startWith("inputs")
			n.checkInput("text/plain", c.linksFiles)
			n.checkInput("application/vnd.pytasks.value", c.linksValues)
			n.checkResults(c.linksFiles)
		})
	}
}

func (n *node) checkInput(mediaType string, linked bool) {
	t, text := n.T, strings.Repeat(mediaType, 10_000)
	args := fmt.Sprintf(`{"data":%s}`, n.Request(200, "POST", "/files?name=a", text, "Content-Type", mediaType).Body)
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
	first, second := n.see("look", args), n.see("look", args)
	if first.SHA256 != digest || second != first {
		t.Errorf("%s: two tasks see %v and %v, want the same file, unchanged", mediaType, first, second)
	}
	if got := first.Inode == n.checkStored(text); got != linked {
		t.Errorf("%s: the task has the node's own file: %v, want %v", mediaType, got, linked)
	}
	if n.mode != "off" {
		n.CheckResult("inputs.main.can_read", fmt.Sprintf(`{"path":%q}`, first.Path), "false")
	}
	n.CheckResult("inputs.main.overwrite", args, fmt.Sprint(!linked))
	n.checkStored(text)
	last := n.see("look", args)
	if last.SHA256 != digest {
		t.Errorf("%s: a task sees what another has written", mediaType)
	}
	if err := os.Remove(n.BlobFile(text)); err != nil { // as a purge does
		t.Fatal(err)
	}
	n.CheckResult("inputs.main.kept_content", "{}", fmt.Sprintf(`"%x"`, sha256.Sum256([]byte(text[7:]))))
	if _, err := os.Stat(last.Path); err == nil {
		t.Errorf("%s: the worker keeps a file that its last call did not take", mediaType)
	}
}

func (n *node) checkResults(moves bool) {
	for keep, moved := range map[string]bool{"": moves, "reader": moves, "writer": false, "link": false} {
		made := n.see("make", fmt.Sprintf(`{"text":"a%s","keep":%q}`, keep, keep))
		if keep != "" {
			n.CheckResult("inputs.main.change_made", "{}", "null")
		}
		if got := made.Inode == n.checkStored(strings.Repeat("a"+keep, 100_000)); got != moved {
			n.T.Errorf("the task keeps %q, and its file was moved: %v, want %v", keep, got, moved)
		}
	}
}
