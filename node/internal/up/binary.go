package up

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
)

const maxBinary = 512 << 20 // bytes

// binary is a pytasks program.
type binary struct {
	data   []byte
	digest string
}

// binaries finds the program for each platform. It is safe for concurrent use.
type binaries struct {
	given   string   // --binary
	version string   // of this program
	found   sync.Map // func() (*binary, error) by platform
}

// platformOf translates the output of uname -s and uname -m to the names in release files, such as linux_arm64.
func platformOf(system, machine string) string {
	names := map[string]string{"x86_64": "amd64", "aarch64": "arm64"}
	return strings.ToLower(system) + "_" + cmp.Or(names[machine], machine)
}

func (b *binaries) get(platform string) (*binary, error) {
	load, _ := b.found.LoadOrStore(platform, sync.OnceValues(func() (*binary, error) {
		file, err := b.locate(platform)
		if err != nil {
			return nil, err
		}
		data, err := readBinary(file, platform)
		if err != nil {
			return nil, fmt.Errorf("cannot use %s: %w", file, err)
		}
		return &binary{data, digestOf(data)}, nil
	}))
	return load.(func() (*binary, error))()
}

func (b *binaries) locate(platform string) (string, error) {
	if b.given != "" {
		entries, err := os.ReadDir(b.given)
		if err != nil {
			return b.given, nil // a file
		}
		var names []string
		for _, e := range entries {
			if ok, _ := path.Match("pytasks_*_"+platform+".tar.gz", e.Name()); ok {
				names = append(names, e.Name())
			}
		}
		if len(names) != 1 {
			return "", fmt.Errorf("--binary: %s must have one file pytasks_VERSION_%s.tar.gz, but has %d",
				b.given, platform, len(names))
		}
		return filepath.Join(b.given, names[0]), nil
	}
	self, err := os.Executable()
	if err != nil || platform == runtime.GOOS+"_"+runtime.GOARCH {
		return self, err
	}
	release := "pytasks_" + b.version + "_" + platform
	for _, name := range []string{release + ".tar.gz", "../" + release + ".tar.gz", "../" + release + "/pytasks"} {
		if file := filepath.Join(filepath.Dir(self), name); exists(file) {
			return file, nil
		}
	}
	return "", fmt.Errorf("this program is for %s_%s, but the machine is %s; put %s.tar.gz of the release into %s, "+
		"or pass it with --binary", runtime.GOOS, runtime.GOARCH, platform, release, filepath.Dir(self))
}

// readBinary reads a program, or the archive of a release.
func readBinary(file, platform string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxBinary))
	if err == nil && strings.HasSuffix(file, ".tar.gz") {
		sums, _ := os.ReadFile(filepath.Join(filepath.Dir(file), "checksums.txt"))
		name := "  " + filepath.Base(file) + "\n"
		if bytes.Contains(sums, []byte(name)) && !bytes.Contains(sums, []byte(digestOf(data)+name)) {
			return nil, errors.New("it does not match checksums.txt; download it again")
		}
		data, err = unpack(data)
	}
	if err != nil {
		return nil, err
	}
	info, err := buildinfo.Read(bytes.NewReader(data))
	if err != nil {
		return nil, errors.New("it is neither a pytasks program nor the .tar.gz file of a release")
	}
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	if built := settings["GOOS"] + "_" + settings["GOARCH"]; built != platform {
		return nil, fmt.Errorf("it is for %s, but the machine is %s; give --binary a folder with the release's "+
			".tar.gz files", built, platform)
	}
	return data, nil
}

func unpack(archive []byte) ([]byte, error) {
	unzipped, err := gzip.NewReader(bytes.NewReader(archive))
	if err != nil {
		return nil, err
	}
	for files := tar.NewReader(io.LimitReader(unzipped, maxBinary)); ; {
		header, err := files.Next()
		if err != nil {
			return nil, fmt.Errorf("found no program named pytasks in it: %w", err)
		}
		if header.Typeflag == tar.TypeReg && path.Base(header.Name) == "pytasks" {
			return io.ReadAll(files)
		}
	}
}

func digestOf(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

// isOlder compares versions such as 0.4.0 and 0.4.0.dev0. A version with a suffix comes before the one without.
func isOlder(a, b string) bool {
	key := func(version string) string {
		var major, minor, patch int
		suffix := "~" // sorts last
		_, _ = fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d.%d%s", &major, &minor, &patch, &suffix)
		return fmt.Sprintf("%9d%9d%9d%s", major, minor, patch, suffix)
	}
	return key(a) < key(b)
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}
