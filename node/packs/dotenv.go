package packs

import (
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"pytasks/taskpacks/archive"
)

// maxNamedFiles is how many files a warning names.
const maxNamedFiles = 5

// isDotenv reports whether a file has a name that people give files with passwords in environment variables.
func isDotenv(name string) bool {
	name = strings.ToLower(name)
	if slices.Contains([]string{".example", ".sample", ".template", ".dist"}, path.Ext(name)) {
		return false
	}
	return name == ".envrc" || strings.HasPrefix(name, ".env.") || strings.HasPrefix(name, ".env-") ||
		strings.HasSuffix(name, ".env")
}

// dotenvWarnings returns a warning if the files of a pack include a .env. It is installed all the same, because
// the pack may read it.
func dotenvWarnings(files fs.FS) []string {
	var found []string
	_ = fs.WalkDir(files, ".", func(name string, d fs.DirEntry, err error) error { // unreadable parts are skipped
		if err == nil && !d.IsDir() && isDotenv(d.Name()) {
			found = append(found, name)
		}
		return nil
	})
	if len(found) == 0 {
		return nil
	}
	names := strings.Join(found[:min(len(found), maxNamedFiles)], ", ")
	if len(found) > maxNamedFiles {
		names += fmt.Sprintf(" and %d more", len(found)-maxNamedFiles)
	}
	return []string{fmt.Sprintf("the pack was uploaded with %s, which all nodes and snapshots store unencrypted. "+
		"To leave out such a file, add its name to a file %s in the pack's folder, or remove it from the archive. "+
		"For passwords and keys, use `pytasks env`", names, archive.IgnoreFile)}
}
