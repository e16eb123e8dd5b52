package project

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"pytasks/taskpacks/internal/ignore"
)

// ruleFile is a .gitignore.
type ruleFile struct {
	*ignore.List
	base string // its folder, as an absolute path that ends with /
}

// rules are in the order of their folders, from the outside in.
type rules []ruleFile

// ignores returns what the last matching pattern says about an absolute path.
func (all rules) ignores(name string, isDir bool) bool {
	for _, r := range slices.Backward(all) {
		if ignored, ok := r.Match(strings.TrimPrefix(name, r.base), isDir); ok {
			return ignored
		}
	}
	return false
}

// addRules returns the rules and those of a file, which apply to the folder base. Like git, it does not follow a link.
func (t *tree) addRules(all rules, file, base string) (rules, error) {
	text, err := readRegular(file)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) { // in a worktree, .git is a file
		return all, nil
	}
	if err != nil {
		return nil, err
	}
	list, err := t.patterns.Git(text)
	return append(slices.Clip(all), ruleFile{list, strings.TrimSuffix(base, "/") + "/"}), err
}

// outerRules returns the rules of the repository around a folder, apart from the folder's own .gitignore. There are
// none if the repository ignores the whole folder, as a home directory under git may.
func (t *tree) outerRules() (rules, error) {
	folders := []string{t.root} // from the top of the repository down
	for !exists(filepath.Join(folders[0], ".git")) {
		above := filepath.Dir(folders[0])
		if above == folders[0] {
			return nil, nil
		}
		folders = slices.Insert(folders, 0, above)
	}
	all, err := t.addRules(nil, filepath.Join(folders[0], ".git", "info", "exclude"), folders[0])
	for i := 0; err == nil && i < len(folders)-1; i++ {
		all, err = t.addRules(all, filepath.Join(folders[i], gitignoreFile), folders[i])
		if err == nil && all.ignores(folders[i+1], true) {
			return nil, nil
		}
	}
	return all, err
}

// trackedPaths returns the files below a folder that git tracks, and their folders. Git never ignores these. Without
// git or a repository, there are none.
func trackedPaths(dir string) map[string]bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	git := exec.CommandContext(ctx, "git", "-c", "core.fsmonitor=false", "ls-files", "-z")
	git.Dir = dir
	list, _ := git.Output()
	tracked := map[string]bool{}
	for name := range strings.SplitSeq(string(list), "\x00") {
		for ; name != "" && name != "." && !tracked[name]; name = path.Dir(name) {
			tracked[name] = true
		}
	}
	return tracked
}

func exists(name string) bool {
	_, err := os.Lstat(name)
	return err == nil
}
