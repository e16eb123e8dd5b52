// Package embedfs reads the Python files that are part of the program.
package embedfs

import (
	"embed"
	"io/fs"
)

// Read returns all files by their paths. The caller may change the map.
func Read(source embed.FS) map[string][]byte {
	files := map[string][]byte{}
	err := fs.WalkDir(source, ".", func(name string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			files[name], err = source.ReadFile(name)
		}
		return err
	})
	if err != nil {
		panic(err) // the files are part of the program
	}
	return files
}
