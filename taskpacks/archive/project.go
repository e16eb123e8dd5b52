package archive

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
)

// Project describes what UnpackProject has unpacked.
type Project struct {
	Root     string   // as for Unpack
	FromGit  bool     // `git archive` or a code host has made the archive, so git tracks all its files
	Warnings []string // about what was left out
}

// maxProjectEntries limits the entries of a project's archive, including those that are left out.
const maxProjectEntries = 10 * MaxApplicationFiles

// UnpackProject is Unpack for an archive that somebody has made of a project's folder, with all that was in it. It
// leaves out virtual environments, node_modules, what Pack leaves out, and entries that not all systems can store.
//
// It creates links, which may lead anywhere. So the folder is only good for packing it again with care.
func UnpackProject(r io.ReaderAt, size int64, dir string) (*Project, error) {
	src, err := open(r, size, Limits{Files: maxProjectEntries}.withDefaults())
	if err != nil {
		return nil, err
	}
	f := &projectFilter{src: src, venvs: map[string]bool{}}
	if err := f.findVenvs(); err != nil {
		return nil, err
	}
	p := &Project{FromGit: isFromGit(r, size)}
	if p.Root, err = unpackSource(f.each, size, dir, Limits{Files: MaxApplicationFiles}.withDefaults()); err != nil {
		return nil, err
	}
	target, err := os.OpenRoot(dir)
	if err != nil {
		return nil, fmt.Errorf("unpack to %s: %w", dir, err)
	}
	defer target.Close()
	for _, name := range slices.Sorted(maps.Keys(f.links)) {
		inside := strings.TrimPrefix(name, p.Root+"/")
		if makeDir(target, path.Dir(inside)) != nil || target.Symlink(f.links[name], inside) != nil {
			f.odd = append(f.odd, name)
		}
	}
	if len(f.odd) > 0 {
		p.Warnings = []string{fmt.Sprintf("left out entries that not all systems can store, such as %.200q", f.odd[0])}
	}
	return p, nil
}

// projectFilter is a source without the entries that UnpackProject does not write as files or folders.
type projectFilter struct {
	src   source
	venvs map[string]bool

	// These are from the last call of each.
	links map[string]string // where each one leads
	odd   []string
}

func (f *projectFilter) findVenvs() error {
	entries := 0
	return f.src(func(h header, _ opener) error {
		if entries++; entries > maxProjectEntries {
			return tooMany(maxProjectEntries)
		}
		if path.Base(h.name) == "pyvenv.cfg" {
			f.venvs[path.Dir(h.name)] = true
		}
		return nil
	})
}

func (f *projectFilter) each(visit func(header, opener) error) error {
	f.links, f.odd = map[string]string{}, nil
	spelled := map[string]string{} // by folded path
	return f.src(func(h header, open opener) error {
		name := strings.TrimSuffix(strings.TrimPrefix(h.name, "./"), "/")
		if name == "" || name == "." || name[0] == '/' || slices.Contains(strings.Split(name, "/"), "..") {
			return visit(h, open) // the plan knows what to do
		}
		isOdd := PathProblem(name) != "" || h.problem == deviceProblem
		for above := name; !isOdd && above != "."; above = path.Dir(above) {
			if base := path.Base(above); f.venvs[above] || IsLeftOut(base) || base == "node_modules" {
				return nil
			}
			if first, ok := spelled[Fold(above)]; !ok {
				spelled[Fold(above)] = above
			} else if first != above {
				isOdd = true
			}
		}
		switch {
		case isOdd:
			f.odd = append(f.odd, name)
		case h.problem != linkProblem:
			return visit(h, open)
		case len(f.links) == MaxApplicationFiles:
			return tooMany(MaxApplicationFiles)
		default:
			f.links[name] = linkOf(h, open)
		}
		return nil
	})
}

// linkOf returns where a link leads, or "". A zip file has that as the content.
func linkOf(h header, open opener) string {
	const maxLink = 4096 // bytes
	if h.link != "" {
		return h.link
	}
	body, err := open()
	if err != nil {
		return ""
	}
	defer body.Close()
	link, _ := io.ReadAll(io.LimitReader(body, maxLink))
	return string(link)
}

var (
	commitInTar = regexp.MustCompile(`\d+ comment=[0-9a-f]{40,64}\n`)
	commitInZip = regexp.MustCompile(`[(@]\x00[0-9a-f]{40,64}$`) // the archive's comment, after its length
)

// isFromGit reports whether an archive has the id of a commit where git puts it.
func isFromGit(r io.ReaderAt, size int64) bool {
	const block = 1024 // two blocks of a tar file
	data := make([]byte, block)
	if z, err := gzip.NewReader(io.NewSectionReader(r, 0, size)); err == nil {
		_, _ = io.ReadFull(z, data)
		return bytes.HasPrefix(data, []byte("pax_global_header")) && commitInTar.Match(data)
	}
	n, _ := r.ReadAt(data, max(0, size-block))
	return commitInZip.Match(data[:n])
}
