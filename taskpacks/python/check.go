package python

import (
	"archive/zip"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"

	"pytasks/taskpacks"
	"pytasks/taskpacks/archive"
	"pytasks/taskpacks/internal/pep508"
	"pytasks/taskpacks/internal/project"
	"pytasks/taskpacks/textfile"
)

const (
	maxScriptSize  = 64 << 20  // bytes
	maxScriptLines = 2_000_000 // of a script with a header
	maxHeader      = 256 << 10 // bytes
	maxWheelFiles  = 200_000   // of one wheel
	maxWheelBytes  = 64 << 20  // of the metadata of all wheels
	maxWheelLines  = 1_000_000 // of the same
)

// CheckNew returns an error if a file that Open or an installer reads is beyond a limit, or if nodes may install other
// packages than the author's own tool. Open does not check that, so that installed packs always load.
func CheckNew(dir string, m *taskpacks.Manifest) error {
	if m.Application != nil { // packing has applied the rule about packages
		_, err := readRequirements(dir, taskpacks.ApplicationRequirements, &pep508.Budget{})
		_, otherErr := readRequirements(dir, taskpacks.ApplicationConstraints, &pep508.Budget{})
		return cmp.Or(err, otherErr, checkWheels(dir))
	}
	listed, err := readRequirements(dir, requirementsFile, &pep508.Budget{})
	var header metadata
	if err == nil && m.Script != "" {
		header, err = readMetadata(filepath.Join(dir, m.Script), true)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // which Open reports
		return err
	}
	var table map[string]any
	if len(header.Dependencies) > 0 { // they replace the requirements file
		listed.all, table = header.Dependencies, map[string]any{"tool": header.Tool}
	}
	return cmp.Or(project.CheckPack(dir, m.Script, listed.all, table), checkWheels(dir))
}

// requiresDist matches a requirement in the metadata of a wheel, with the lines that continue it.
var requiresDist = regexp.MustCompile(`(?mi)^Requires-Dist:.*(\n[ \t].*)*`)

// checkWheels limits the metadata of the wheels in a pack. Installers read it into memory, and have no limits.
func checkWheels(dir string) error {
	var used wheelBudget
	return fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || path.Ext(name) != ".whl" {
			return nil
		}
		if err := used.add(filepath.Join(dir, name)); err != nil && !errors.Is(err, zip.ErrFormat) { // it may be unused
			return fmt.Errorf("%s: %w", name, err)
		}
		return nil
	})
}

// wheelBudget counts the files in the .dist-info folders of wheels.
type wheelBudget struct{ size, lines int }

func (b *wheelBudget) add(wheel string) error {
	f, err := os.Open(wheel)
	if err != nil {
		return err
	}
	defer f.Close()
	size, _ := f.Seek(0, io.SeekEnd)
	z, err := archive.OpenZip(f, size, maxWheelFiles)
	if err != nil {
		return err
	}
	for _, entry := range z.File {
		if ok, _ := path.Match("*.dist-info/*", entry.Name); !ok {
			continue
		}
		var text []byte
		r, err := entry.Open()
		if err == nil { // the size in the entry may be wrong
			text, err = io.ReadAll(io.LimitReader(r, maxWheelBytes+1))
		}
		if err != nil {
			return fmt.Errorf("%s is damaged: %v", entry.Name, err) // not zip.ErrFormat
		}
		b.size += len(text)
		b.lines += max(bytes.Count(text, []byte("\n")), bytes.Count(text, []byte("\r")))
		if b.size > maxWheelBytes || b.lines > maxWheelLines {
			return textfile.Limitf("the wheels have more than %d MiB or %d lines of metadata",
				maxWheelBytes>>20, maxWheelLines)
		}
		for _, requirement := range requiresDist.FindAll(text, -1) {
			if err := pep508.CheckSize(string(requirement)); err != nil {
				return err
			}
		}
	}
	return nil
}
