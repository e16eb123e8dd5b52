package execrun

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"

	"pytasks/node/cli/internal/cmdline"
	"pytasks/node/cli/internal/localfolder"
	"pytasks/node/cli/internal/userpython"
	"pytasks/node/internal/localfile"
)

// This file has what differs if a whole folder goes along. Then jobs have no inputs, and their outcomes no files.

func (r *run) openFolder(ctx context.Context) (err error) {
	if r.Jobs == 1 {
		r.delivered = make(chan struct{}, 1)
	}
	r.folder, err = localfolder.Open(ctx, r.Folder, userpython.Config{
		Python: r.findPython(), Say: r.Say,
		Forward: func(w http.ResponseWriter, request *http.Request) {
			if request.Method != http.MethodPost {
				r.API.Forward(w, request)
				return
			}
			_ = r.meter.Upload(request.Context(), request.ContentLength, func(ctx context.Context) error {
				r.API.Forward(w, request.WithContext(ctx))
				return nil
			})
		},
	})
	if err == nil { // absolute paths into these work
		r.Shared = slices.Concat(r.Shared, r.folder.Data, []string{localfile.Portable(r.folder.Root)})
	}
	return err
}

// tellNoFolder says that the working directory stays here, unless it has said so in that directory before.
func (r *run) tellNoFolder() {
	mark := filepath.Join(r.CacheDir, fmt.Sprintf("%x.told", sha256.Sum256([]byte(r.Dir))))
	if _, err := os.Stat(mark); r.folder != nil || r.OnlyInputs || err == nil {
		return
	}
	r.Say("pytasks: commands get only the files that they name; to send this whole folder, add --folder .")
	if r.CacheDir != "" && os.MkdirAll(r.CacheDir, 0o700) == nil {
		_ = os.WriteFile(mark, nil, 0o600) // otherwise, it says so again
	}
}

// hintForData explains the lines of an error output that are about a write to a data folder.
func (r *run) hintForData(errorOutput string) {
	for _, place := range r.folder.Data {
		refused := regexp.QuoteMeta(path.Base(place)) + ".*(Read-only file system|Permission denied|resource busy)"
		if isRefused, _ := regexp.MatchString(refused, errorOutput); isRefused {
			r.warn(localfile.Native(place) + " is in --data, so commands may only read it; write to another path")
		}
	}
}

// snapshot sends the folder for the next batch.
func (r *run) snapshot(ctx context.Context) (err error) {
	if r.folder != nil {
		r.version, r.folderKey, err = r.folder.Snapshot(ctx, localfolder.Run{
			Name: r.Task.Run, Command: r.Command, IsResumed: len(r.earlier) > 0, Outputs: []string{r.JobLog},
			HasEnvironment: r.packages != nil,
		})
	}
	return err
}

// checkOutside takes the place of add. It finds the paths of this machine that are not in the folder.
func (f *finder) checkOutside(text string, c certainty) error {
	if path.IsAbs(text) {
		return f.checkAbsolute(text, c)
	}
	name := path.Join(f.Dir, text)
	if c == wholeWord {
		f.checkSpelling(text)
	}
	isInData := slices.ContainsFunc(f.data, func(place string) bool { return isInside(name, place) })
	if isInside(name, f.root) || isInside(f.root, name) || isInData || c == partOfWord {
		return nil
	}
	if _, err := os.Lstat(f.local(text)); err == nil && text != "" {
		f.warn(fmt.Sprintf("%s is outside of the folder %s, so commands cannot use it; "+
			"name its folder with --data if they only read it, or pass a folder that contains both",
			cmdline.Quote(text), localfile.Native(f.root)))
	}
	return nil
}
