package client

import (
	"archive/zip"
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"
)

// Requires is which versions of Python can use the package, as in its metadata.
const Requires = ">=3.8"

// Wheel is the package as pip installs it. It also works as it is on PYTHONPATH.
type Wheel struct {
	Name    string // of the file, with the version
	Content []byte
	SHA256  string // of Content, in hexadecimal digits
}

// spare is the name of a second copy of the package, at the end of sys.path. The distribution
// pytasks-cluster has the same files as this one, and pip deletes them when it uninstalls either.
const spare = "_pytasks_spare"

// wheelTags is the file WHEEL in a wheel's metadata.
const wheelTags = "Wheel-Version: 1.0\nGenerator: pytasks\nRoot-Is-Purelib: true\nTag: py3-none-any\n"

// entryPoints registers the plugin for pytest. It has the name of its module, so that pytest accepts a
// conftest.py that names it, too.
const entryPoints = "[pytest11]\npytasks.testing.plugin = pytasks.testing.plugin\n"

// PlainWheel returns a wheel with only the package, for the installers of a node. name is one of the
// names of the package's distributions.
func PlainWheel(name string) (file string, content []byte, err error) {
	version, files := PackageVersion(), Files()
	stem := strings.ReplaceAll(name, "-", "_") + "-" + version
	info := stem + ".dist-info/"
	files[info+"METADATA"] = []byte("Metadata-Version: 2.1\nName: " + name + "\nVersion: " + version + "\n")
	files[info+"WHEEL"] = []byte(wheelTags)
	content, err = archive(files, info+"RECORD")
	return stem + "-py3-none-any.whl", content, err
}

// NewWheel returns the wheel of the package. program is the version of pytasks. Without stubs, the
// wheel does not know which tasks are installed. With stubs, its name has a build tag that begins with
// the number changed, which should grow whenever tasks are installed. Installers prefer the highest
// build tag, but record only the version, so a pin does not depend on the tasks.
//
// The same arguments give the same bytes on every node, because installers compare the file from one
// node with the hash from another.
func NewWheel(program string, stubs []byte, changed uint64) (*Wheel, error) {
	return NewWheelAs(Version(program), stubs, changed)
}

// NewWheelAs is NewWheel for a version in the form that Python packages need, such as one of
// EarlierVersions.
func NewWheelAs(version string, stubs []byte, changed uint64) (*Wheel, error) {
	files := Files()
	copied, err := archive(files, "")
	if err != nil {
		return nil, fmt.Errorf("write the wheel: %w", err)
	}
	files[spare+".zip"], files[spare+".pth"] = copied, []byte(spare+".zip\n")
	name := "pytasks-" + version
	info := name + ".dist-info/"
	tags := wheelTags
	if stubs != nil {
		files[stubsFile] = stubs
		build := fmt.Sprint(changed) + "h" + hashOf(files)[:8] // the letter separates the hash from the number
		name, tags = name+"-"+build, tags+"Build: "+build+"\n"
	}
	files[info+"METADATA"] = []byte("Metadata-Version: 2.1\nName: pytasks\nVersion: " + version +
		"\nSummary: Run Python functions on a pytasks cluster\nRequires-Python: " + Requires + "\n")
	files[info+"WHEEL"] = []byte(tags)
	files[info+"entry_points.txt"] = []byte(entryPoints)
	content, err := archive(files, info+"RECORD")
	if err != nil {
		return nil, fmt.Errorf("write the wheel: %w", err)
	}
	sum := sha256.Sum256(content)
	return &Wheel{Name: name + "-py3-none-any.whl", Content: content, SHA256: hex.EncodeToString(sum[:])}, nil
}

// hashOf returns a hash of some files, in hexadecimal digits.
func hashOf(files map[string][]byte) string {
	sum := sha256.New()
	for _, path := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintf(sum, "%s %d\n%s", path, len(files[path]), files[path])
	}
	return hex.EncodeToString(sum.Sum(nil))
}

// archive returns a zip file with these files and a list of them, which is the file record, unless
// that is "". They are not compressed: another version of the compressor might write other bytes.
func archive(files map[string][]byte, record string) ([]byte, error) {
	var out, list bytes.Buffer
	w := zip.NewWriter(&out)
	add := func(path string, text []byte) error {
		const firstDay = 1<<5 | 1 // 1 January 1980; zip files know no earlier time
		size := uint64(len(text))
		f, err := w.CreateRaw(&zip.FileHeader{ // CreateHeader would write the sizes where some installers do not find them
			Name: path, Method: zip.Store,
			//lint:ignore SA1019 CreateRaw ignores Modified
			ModifiedDate: firstDay,
			CRC32:        crc32.ChecksumIEEE(text), CompressedSize64: size, UncompressedSize64: size,
		})
		if err == nil {
			_, err = f.Write(text)
		}
		return err
	}
	// Python finds a package without an __init__.py in a zip file only if its folder has an entry.
	if err := add("hydra_plugins/", nil); err != nil {
		return nil, err
	}
	for _, path := range slices.Sorted(maps.Keys(files)) {
		sum := sha256.Sum256(files[path])
		fmt.Fprintf(&list, "%s,sha256=%s,%d\n", path, base64.RawURLEncoding.EncodeToString(sum[:]), len(files[path]))
		if err := add(path, files[path]); err != nil {
			return nil, err
		}
	}
	if record != "" {
		fmt.Fprintf(&list, "%s,,\n", record)
		if err := add(record, list.Bytes()); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return out.Bytes(), err
}
