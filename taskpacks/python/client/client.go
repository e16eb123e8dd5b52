// Package client contains the Python package pytasks. Programs use it to call tasks, and packs use
// it to define them. It is the same code in both places, so that the file of a pack also works on a
// laptop that has no node.
package client

import (
	"embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"pytasks/taskpacks/python/internal/embedfs"
	"pytasks/taskpacks/python/runner"
)

const folder = "pytasks"

//go:embed pytasks/*.py pytasks/*/*.py pytasks/*/*/*.py pytasks/*.pyi pytasks/py.typed hydra_plugins/*.py
var embedded embed.FS

// Files returns the files of the package by their paths, such as "pytasks/__init__.py", and the plugin
// for Hydra. The caller may change the map.
func Files() map[string][]byte {
	files := embedfs.Read(embedded)
	// pytasks.testing uses the modules of the worker, but does not start one.
	for name, content := range embedfs.Read(runner.Source) {
		if !strings.HasPrefix(name, "__") {
			files[folder+"/_runner/"+name] = content
		}
	}
	return files
}

// SpreadSite is the folder among the Files that makes a Python spread its pools if it is on the path.
const SpreadSite = folder + "/_spread/site"

// Keep writes files into a folder in dir, unless that exists, and returns its path. Its name is the prefix and a hash
// of the files.
func Keep(dir, prefix string, files map[string][]byte) (string, error) {
	kept := filepath.Join(dir, prefix+"-"+hashOf(files)[:12])
	if _, err := os.Stat(kept); err == nil {
		return kept, nil
	}
	_ = os.MkdirAll(dir, 0o700) // the next step fails if this has
	temp, err := os.MkdirTemp(dir, prefix+"-*.new")
	if err != nil {
		return "", fmt.Errorf("write the Python %s: %w", prefix, err)
	}
	defer os.RemoveAll(temp)
	err = os.Chmod(temp, 0o755)
	for path, text := range files {
		path = filepath.Join(temp, path)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, text, 0o644))
	}
	if err != nil {
		return "", fmt.Errorf("write the Python %s: %w", prefix, err)
	}
	err = os.Rename(temp, kept)
	if _, missing := os.Stat(kept); missing != nil { // another process may be faster
		return "", fmt.Errorf("write the Python %s: %w", prefix, err)
	}
	return kept, nil
}

//go:embed pytasks/_version.py
var versionFile string

// PackageVersion returns pytasks.__version__, such as "1.2.0" or "1.3.0.dev0". It is also the version
// of the program.
func PackageVersion() string { return stringsOf("__version__")[0] }

// EarlierVersions returns the older versions that the package index of a program also offers. program
// is the version of pytasks.
//
// A pre-release offers only other pre-releases. If pip sees any final release, even a yanked one, it
// ignores pre-releases, and `pip install pytasks` would find nothing.
func EarlierVersions(program string) []string {
	current := Version(program)
	return slices.DeleteFunc(stringsOf("EARLIER"), func(earlier string) bool {
		return earlier == current || isPreRelease(current) && !isPreRelease(earlier)
	})
}

func isPreRelease(version string) bool {
	return strings.ContainsAny(version, "abc") || strings.Contains(version, ".dev")
}

// stringsOf returns the strings in the value of a variable in versionFile.
func stringsOf(name string) (values []string) {
	value := regexp.MustCompile(`(?m)^` + name + ` = (".*"|\[[^\]]*\])`).FindString(versionFile)
	for _, m := range regexp.MustCompile(`"([^"]+)"`).FindAllStringSubmatch(value, -1) {
		values = append(values, m[1])
	}
	return values
}

// describedVersion matches a version, or what git describe says: a tag, and how many commits came after it.
var describedVersion = regexp.MustCompile(
	`^v?(\d+(?:\.\d+)+)(?:-?(a|b|rc)\.?(\d+))?(\.dev\d+)?(?:-(\d+)-g[0-9a-f]+)?(?:[-+]|$)`)

// Version returns the version of pytasks in the form that Python packages need: "v1.2-3-gabc" becomes
// "1.2.post3". Builds without a version get "0".
func Version(program string) string {
	m := describedVersion.FindStringSubmatch(program)
	if m == nil {
		return "0"
	}
	version := m[1] + m[2] + m[3]
	if m[5] != "" {
		version += ".post" + m[5]
	}
	return version + m[4]
}
