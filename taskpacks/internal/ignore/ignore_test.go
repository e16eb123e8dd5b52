package ignore

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/taskpacks/textfile"
)

var lists = flag.Int("ignore.lists", 60, "how many random lists to compare with git")

func TestAgreesWithGit(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("needs git")
	}
	random := rand.New(rand.NewPCG(1, 2))
	join := func(most int, parts ...string) (text string) {
		for range 1 + random.IntN(most) {
			text += parts[random.IntN(len(parts))]
		}
		return text
	}
	dir, isDir := t.TempDir(), map[string]bool{}
	var paths []string
	for folders := []string{"."}; len(paths) < 300; {
		name := path.Join(folders[random.IntN(len(folders))], join(2, "a", "a", "b", "b", "1", "-", "]", " ", "*"))
		if _, taken := isDir[name]; taken {
			continue
		}
		create := func(name string, mode os.FileMode) error { return os.WriteFile(name, nil, mode) }
		if isDir[name], paths = random.IntN(4) == 0, append(paths, name); isDir[name] {
			create, folders = os.Mkdir, append(folders, name)
		}
		if err := create(filepath.Join(dir, name), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := exec.Command("git", "init", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	// Versions of git differ about ** after the plain start of a name, and about **\/.
	unclear := regexp.MustCompile(`^[^*?\[\\]*[^/*?\[\\]\*\*|\*\*\\/`)
	for range *lists {
		var text string
		for range 1 + random.IntN(8) {
			pattern := join(5, "a", "a", "b", "b", "/", "/", "*", "*", "**", "**/", "/**", "?", " ", `\*`, "]", "-", "[a-b]",
				"[!a]", "[^]]", "[[:digit:]]", `[\]]`, "1", "#")
			if !unclear.MatchString(pattern) {
				text += join(1, "", "", "!") + pattern + "\n"
			}
		}
		if err := os.WriteFile(filepath.Join(dir, ".gitignore"), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
		git := exec.Command("git", "-C", dir, "-c", "core.excludesFile=", "check-ignore", "--no-index", "--stdin", "-z")
		git.Stdin = strings.NewReader(strings.Join(paths, "\x00"))
		out, err := git.Output()
		if err != nil && git.ProcessState.ExitCode() != 1 {
			t.Fatal(err)
		}
		list, err := new(Budget).Git([]byte(text))
		if err != nil {
			t.Fatal(err)
		}
		got := map[string]bool{}
		for _, name := range paths { // folders come before what is in them
			ignored, _ := list.Match(name, isDir[name])
			got[name] = ignored || got[path.Dir(name)]
			if want := strings.Contains("\x00"+string(out), "\x00"+name+"\x00"); got[name] != want {
				t.Fatalf("%q ignores %q: got %v, want %v", text, name, got[name], want)
			}
		}
	}
}

func TestStepsDoNotGrowWithThePatterns(t *testing.T) {
	steps := func(patterns int) int {
		var text strings.Builder
		for i := range patterns {
			fmt.Fprintf(&text, "*.e%d\nname%[1]d\n/src/d%[1]d/**/*.py\n**/cache%[1]d/\n*tmp%[1]d*\n[Bb]%[1]d[xy]*.py\n", i)
		}
		var b Budget
		list, err := b.Git([]byte(text.String()))
		if err != nil {
			t.Fatal(err)
		}
		for i := range 1000 {
			if ignored, _ := list.Match(fmt.Sprintf("src/d%d/sub/name%[1]d.py", i), false); ignored != (i < patterns) {
				t.Fatalf("file %d: got %v", i, ignored)
			}
		}
		return b.steps
	}
	if few, many := steps(1000), steps(10_000); many > 2*few+100_000 {
		t.Errorf("got %d steps beyond the free ones, and %d for ten times the patterns", few, many)
	}
}

func TestLimits(t *testing.T) {
	b := Budget{size: MaxSize - 501, steps: maxSteps - 5}
	list, err := b.Git([]byte(strings.Repeat("*a*a\n", 100)))
	if err != nil {
		t.Fatal(err)
	}
	if list.Match("aaacaaab", false); !errors.Is(b.Err(), textfile.ErrLimit) {
		t.Errorf("after too many steps, got %v", b.Err())
	}
	if _, err := b.Own([]byte("ab")); !errors.Is(err, textfile.ErrLimit) {
		t.Errorf("after too many bytes, got %v", err)
	}
}
