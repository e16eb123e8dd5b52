package isolation

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/node/config"
	"pytasks/node/test/harness"
)

// cacheScript adds a word to a file that only its owner can use, in such a folder, and prints all words so far. Its import
// adds to another file.
const cacheScript = `import os, sys, pytasks
def add(name, word):
    folder = os.path.expanduser("~/.cache/notes")
    os.makedirs(folder, 0o700, exist_ok=True)
    with open(os.open(folder + "/" + name, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600), "r+") as file:
        file.write(word + " ")
        file.seek(0)
        return file.read().strip()
@pytasks.task
def note(word: str) -> str:
    return add("words", word)
if __name__ == "__main__":
    print(note.remote(sys.argv[1]))
else:
    add("imports", "import")
`

// TestCache checks who finds what in ~/.cache.
func TestCache(t *testing.T) {
	harness.SkipIfShort(t)
	withoutMapping := platform{name: "root without mapped mounts", prepare: func(t *testing.T, n *node) {
		asRoot(t, n)
		caches := n.dir + "/data/caches"
		if err := os.MkdirAll(caches, 0o700); err != nil {
			t.Fatal(err)
		}
		if err := unix.Mount("caches", caches, "ramfs", 0, ""); err != nil {
			t.Skipf("needs root: %v", err)
		}
		t.Cleanup(func() { _ = unix.Unmount(caches, unix.MNT_DETACH) })
	}}
	off := platform{name: "off", prepare: asUser}
	for _, p := range []platform{userNode, rootNode, accountNode, withoutMapping, off} {
		t.Run(p.name, func(t *testing.T) {
			if p.name != userNode.name && p.name != rootNode.name {
				harness.LeaveToTestAll(t)
			}
			mode := map[bool]string{true: "off", false: "default"}[p.name == "off"]
			n := p.newNode(t, mode)
			n.startWith()
			defer n.stop()
			work := harness.WriteFolder(t, "work", "notes.py", cacheScript)
			tokens := map[string]string{"admin": n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())}
			check := func(user, script, want string) string {
				t.Helper()
				cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
				cmd.Dir, cmd.Env = work, append(os.Environ(), "PYTASKS_ADDR="+n.URL, "PYTASKS_TOKEN="+tokens[user],
					"PATH="+filepath.Dir(harness.Program(t))+":"+commonPath, "HOME="+work, "PYTHONDONTWRITEBYTECODE=1",
					"PYTHONPATH="+filepath.Join(harness.Repository(t), "taskpacks/python/client"))
				var stderr strings.Builder
				cmd.Stderr = &stderr
				out, err := cmd.Output()
				got := strings.TrimSpace(string(out))
				if err != nil || want != "" && got != want {
					t.Fatalf("%s: %s: got %q, %v, want %q\n%s", user, script, got, err, want, &stderr)
				}
				return got
			}
			add := func(user, flags string) {
				tokens[user] = n.Login(user, check("admin", "pytasks user add "+user+" --scopes tasks:write,packs:write"+flags, ""))
			}
			const command = `pytasks exec 'cd ~/.cache; cd notes; printf "{} " >>words; cat words' ::: `
			add("ann", "")
			add("bob", "")
			check("ann", "python3 notes.py a", "a")
			check("bob", "python3 notes.py b", "b") // the same release
			check("ann", command+"c", "a c")
			check("ann", `pytasks exec 'cd ~/.cache; cd notes; wc -w <imports; : {}' ::: x`, "2") // also the first import
			if all, _ := filepath.Glob(n.dir + "/data/caches/all/*/notes/words"); mode != "off" {
				// Without the first slash, exec does not take them for files of this machine.
				paths := strings.ReplaceAll(" "+strings.Join(append(all, n.dir+"/data/caches/own/notes/words"), " "), " /", " ")
				check("bob", "pytasks exec 'cd /; cat"+paths+"; : {}' ::: x", "b")
			}

			check("ann", "pytasks pack install notes.py --name shared", "")
			check("ann", "pytasks run shared.main.note word=d --wait", `"d"`)
			check("bob", "pytasks run shared.main.note word=e --wait", `"d e"`)

			n.Stop()
			n.Start()
			n.WaitReady()
			check("admin", "echo a-new-password | pytasks user passwd ann --password-file -", "")
			tokens["ann"] = n.Login("ann", "a-new-password")
			check("ann", "python3 notes.py f", "a c f")
			check("bob", "pytasks run shared.main.note word=g --wait", `"d e g"`)

			check("admin", "pytasks user rm bob", "")
			add("bob", " --restore")
			check("bob", "python3 notes.py h", "h")
		})
	}
}

func TestCacheLimit(t *testing.T) {
	harness.LeaveToTestAll(t)
	n := userNode.newNode(t, "default")
	n.Flags = append(n.Flags, "--max-cache", "3MiB")
	n.startWith()
	defer n.stop()
	token := n.Login(config.FirstUser, harness.Cluster{n.Process}.AdminPassword())
	n.CLI("exec", "--token", token, "cd ~/.cache; mkdir {}; head -c 2000000 /dev/zero >{}/data", ":::", "old")
	n.CLI("exec", "--token", token, "cd ~/.cache; mkdir {}; head -c 2000000 /dev/zero >{}/data", ":::", "new")
	harness.Eventually(t, time.Minute, "only the newer entry is left", func() error {
		if left, _ := filepath.Glob(n.dir + "/data/caches/all/*/*"); len(left) != 1 || filepath.Base(left[0]) != "new" {
			return fmt.Errorf("got %q", left)
		}
		return nil
	})
}
