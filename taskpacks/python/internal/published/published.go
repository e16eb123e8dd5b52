// Package published unpacks archives that a caller has fetched for a node, and sent as they are: the packages of conda,
// and the Pythons that uv installs. The result has the folders site and prefix, like an unpacked taskpacks.Part.
package published

import (
	"archive/tar"
	"archive/zip"
	"bufio"
	"cmp"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	"pytasks/taskpacks"
	"pytasks/taskpacks/python/internal/trees"
)

const (
	// MaxSize limits the unpacked files of one archive, in bytes.
	MaxSize = 16 << 30
	// maxInfo limits each file of metadata, in bytes.
	maxInfo = 64 << 20
	// movedFile has the result of Moved, beside site and prefix.
	movedFile = "moved.json"
	// blockSize is that of a tar file.
	blockSize = 512
)

var (
	inSite     = regexp.MustCompile(`^(lib/python[^/]*/)?site-packages/`)
	entryPoint = regexp.MustCompile(`^\s*(\w[\w.+-]*)\s*=\s*([\w.]+)\s*:\s*(\w+)([\w.]*)`)
)

// metadata is what conda's files info/paths.json and info/link.json say.
type metadata struct {
	Paths []struct {
		Path   string `json:"_path"`
		Prefix string `json:"prefix_placeholder"` // the folder in which it was built, if the file names that
	} `json:"paths"`
	Noarch struct {
		EntryPoints []string `json:"entry_points"` // such as "pip = pip._internal.cli.main:main"
	} `json:"noarch"`
}

// moved is the content of movedFile.
type moved struct{ Files, Prefixes []string }

// archive is a file in one of the formats of a taskpacks.Part.
type archive struct {
	file   io.ReaderAt
	size   int64
	format string
}

// Unpack writes the files of an archive into dir. It runs none of its code. checkSpace returns an error if the disk has
// no room for more bytes.
func Unpack(ctx context.Context, r io.Reader, format, dir string, checkSpace func(size int64) error) error {
	file, err := os.CreateTemp(dir, "archive")
	if err != nil {
		return err
	}
	defer file.Close()
	a := archive{file: file, format: format}
	if err = os.Remove(file.Name()); err == nil {
		a.size, err = io.Copy(file, r)
	}
	if err != nil {
		return err
	}
	info, size, err := a.measure(ctx)
	if err != nil {
		return err
	}
	generated := info.generated()
	for _, content := range generated {
		size += int64(len(content)) + blockSize
	}
	converted, into := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		into.CloseWithError(a.convert(ctx, tar.NewWriter(into), generated))
	}()
	defer func() { converted.Close(); <-done }()
	return trees.Unpack(ctx, converted, size, dir, checkSpace)
}

// Moved returns the files in the result of Unpack that name a prefix or the interpreter, and these prefixes.
func Moved(dir string) (files, prefixes []string, err error) {
	var m moved
	text, err := os.ReadFile(filepath.Join(dir, movedFile))
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	return m.Files, m.Prefixes, err
}

// measure returns the metadata, and the size of the unpacked files in bytes.
func (a archive) measure(ctx context.Context) (info metadata, size int64, err error) {
	err = a.walk(ctx, func(h *tar.Header, content io.Reader) error {
		if size += min(h.Size, MaxSize) + blockSize; size > MaxSize {
			return fmt.Errorf("it has more than %d GiB", MaxSize>>30)
		}
		if h.Name == "info/paths.json" || h.Name == "info/link.json" {
			return json.NewDecoder(io.LimitReader(content, maxInfo)).Decode(&info)
		}
		return nil
	})
	return info, size, err
}

// generated returns movedFile, and the programs that conda would write for a package in pure Python.
func (m metadata) generated() map[string][]byte {
	var list moved
	files := map[string][]byte{}
	for _, p := range m.Paths {
		if strings.HasPrefix(p.Prefix, "/") && len(p.Prefix) > 1 {
			list.Files, list.Prefixes = append(list.Files, placeOf(p.Path)), append(list.Prefixes, p.Prefix)
		}
	}
	for _, text := range m.Noarch.EntryPoints {
		if f := entryPoint.FindStringSubmatch(text); f != nil {
			list.Files = append(list.Files, "prefix/bin/"+f[1])
			files["prefix/bin/"+f[1]] = fmt.Appendf(nil, "#!/usr/bin/env python\nimport sys\nfrom %s import %s\n"+
				"if __name__ == \"__main__\":\n    sys.exit(%[2]s%s())\n", f[2], f[3], f[4])
		}
	}
	list.Prefixes = slices.Compact(slices.Sorted(slices.Values(list.Prefixes)))
	files[movedFile], _ = json.Marshal(list) // it has only texts
	return files
}

// placeOf returns the path in a taskpacks.Part for one below the prefix.
func placeOf(name string) string {
	if site := inSite.FindString(name); site != "" {
		return "site/" + name[len(site):]
	}
	if program, ok := strings.CutPrefix(name, "python-scripts/"); ok {
		return "prefix/bin/" + program
	}
	return "prefix/" + name
}

// convert writes the tar file of a taskpacks.Part.
func (a archive) convert(ctx context.Context, out *tar.Writer, generated map[string][]byte) error {
	err := a.walk(ctx, func(h *tar.Header, content io.Reader) error {
		entry := &tar.Header{Typeflag: h.Typeflag, Name: placeOf(h.Name), Linkname: h.Linkname, Size: h.Size, Mode: h.Mode}
		if h.Typeflag == tar.TypeDir || strings.HasPrefix(h.Name, "info/") || generated[entry.Name] != nil {
			return nil
		}
		if h.Typeflag == tar.TypeLink {
			entry.Typeflag = tar.TypeSymlink
			entry.Linkname = strings.Repeat("../", strings.Count(h.Name, "/")) + a.nameOf(h.Linkname)
		}
		if err := out.WriteHeader(entry); err != nil {
			return err
		}
		_, err := io.Copy(out, content)
		return err
	})
	for name, content := range generated {
		if err == nil {
			err = out.WriteHeader(&tar.Header{Name: name, Size: int64(len(content)), Mode: 0o755})
		}
		if err == nil {
			_, err = out.Write(content)
		}
	}
	return cmp.Or(err, out.Close())
}

// nameOf returns the path of an entry below the prefix.
func (a archive) nameOf(entry string) string {
	if a.format == taskpacks.FormatStandalone {
		return strings.TrimPrefix(path.Clean(entry), "python/")
	}
	return path.Clean(entry)
}

// walk calls visit for each entry. Their names are below the prefix.
func (a archive) walk(ctx context.Context, visit func(h *tar.Header, content io.Reader) error) error {
	read := func(plain io.Reader) error {
		for entries := tar.NewReader(plain); ctx.Err() == nil; {
			h, err := entries.Next()
			if errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			if h.Name = a.nameOf(h.Name); !filepath.IsLocal(h.Name) {
				return fmt.Errorf("%.200q is not inside of it", h.Name)
			}
			if err := visit(h, entries); err != nil {
				return err
			}
		}
		return context.Cause(ctx)
	}
	packed := bufio.NewReader(io.NewSectionReader(a.file, 0, a.size))
	if a.format == taskpacks.FormatStandalone {
		plain, err := gzip.NewReader(packed)
		if err != nil {
			return err
		}
		return read(plain)
	}
	if start, _ := packed.Peek(3); string(start) == "BZh" {
		return read(bzip2.NewReader(packed))
	}
	// A .conda file is a zip file with two tar files: one has the metadata, and one the rest.
	outer, err := zip.NewReader(a.file, a.size)
	if err != nil {
		return err
	}
	for _, inner := range outer.File {
		if strings.HasSuffix(inner.Name, ".tar.zst") {
			if err := readZstd(inner, read); err != nil {
				return err
			}
		}
	}
	return nil
}

func readZstd(file *zip.File, read func(plain io.Reader) error) error {
	packed, err := file.Open()
	if err != nil {
		return err
	}
	defer packed.Close()
	plain, err := zstd.NewReader(packed, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(256<<20))
	if err != nil {
		return err
	}
	defer plain.Close()
	return read(plain)
}
