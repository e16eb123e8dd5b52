package localfile

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"unicode/utf8"
)

const (
	maxName      = 255 // characters
	maxExtension = 20
)

// reserved matches the names that Windows takes for devices.
var reserved = regexp.MustCompile(`(?i)^(con|prn|aux|nul|conin\$|conout\$|(?:com|lpt)[0-9¹²³]) *(?:\.|$)`)

// Legal returns a path with slashes, with %XX in place of each character that this system refuses in a name.
func Legal(name string) string {
	parts := strings.Split(name, "/")
	for i := range parts {
		parts[i] = legalOn(runtime.GOOS, parts[i])
	}
	return strings.Join(parts, "/")
}

func legalOn(system, name string) string {
	if system != "windows" && system != "darwin" || name == "." || name == ".." {
		return name
	}
	deviceEnd := 0
	if m := reserved.FindStringSubmatch(name); m != nil {
		deviceEnd = len(m[1])
	}
	var text []byte
	for i := 0; i < len(name); {
		r, size := utf8.DecodeRuneInString(name[i:])
		char := name[i : i+size]
		i += size
		if r == utf8.RuneError && size == 1 || system == "windows" &&
			(r < ' ' || strings.ContainsRune(`<>:"\|?*`, r) || i == deviceEnd || i == len(name) && (r == '.' || r == ' ')) {
			char = "%" + strings.ReplaceAll(fmt.Sprintf("% X", char), " ", "%")
		}
		text = append(text, char...)
	}
	if string(text) == name {
		return name
	}
	return marked(string(text), "")
}

// marked puts a mark before the extension of a name, and shortens a name that would be too long.
func marked(name, mark string) string {
	extension := path.Ext(strings.TrimLeft(name, "."))
	if utf8.RuneCountInString(extension) > maxExtension {
		extension = ""
	}
	stem := name[:len(name)-len(extension)]
	return fmt.Sprintf("%.*s%s", maxName-utf8.RuneCountInString(mark+extension), stem, mark+extension)
}

// Names chooses the paths of files that come from nodes. They are Legal, and get ~2, ~3 and so on before their extension
// if the disk takes them for files that are spelled differently. The zero value is for the working directory.
type Names struct {
	Dir string
	// Changed is called once for each file or folder that gets another name. It may be nil.
	Changed func(remote, local string)
	// WasSent reports whether the nodes have got a file of this machine under this path, whatever its spelling on the
	// disk is. It may be nil.
	WasSent func(remote string) bool

	chosen map[string]string // the local paths, by the remote ones
	taken  map[string]bool   // the local paths, also in lower case after a NUL
	listed map[string]bool   // local paths as the disk spells them
}

// Local returns the path in Dir for a clean, relative path. Both have slashes. It asks the disk, so create each file
// before the next call.
func (n *Names) Local(remote string) string {
	if n.chosen == nil {
		n.chosen, n.taken, n.listed = map[string]string{".": ".", "/": "."}, map[string]bool{}, map[string]bool{}
	}
	if local, ok := n.chosen[remote]; ok {
		return local
	}
	dir, name := n.Local(path.Dir(remote)), Legal(path.Base(remote))
	local := path.Join(dir, name)
	isSame := n.WasSent != nil && n.WasSent(remote) && (!n.taken["\x00"+strings.ToLower(local)] || n.isFolder(local))
	for number := 2; !isSame && !n.isFree(local); number++ {
		local = path.Join(dir, marked(name, fmt.Sprint("~", number)))
	}
	n.chosen[remote], n.taken[local], n.taken["\x00"+strings.ToLower(local)] = local, true, true
	if n.Changed != nil && path.Base(local) != path.Base(remote) {
		n.Changed(remote, local)
	}
	return local
}

func (n *Names) onDisk(local string) string { return filepath.Join(cmp.Or(n.Dir, "."), local) }

func (n *Names) isFolder(local string) bool {
	info, err := os.Stat(n.onDisk(local))
	return err == nil && info.IsDir()
}

// isFree reports whether no other remote file has a path, and the disk has nothing there or spells it the same way.
func (n *Names) isFree(local string) bool {
	if _, err := os.Lstat(n.onDisk(local)); err != nil || n.taken[local] || n.listed[local] {
		return !n.taken[local]
	}
	entries, err := os.ReadDir(n.onDisk(path.Dir(local)))
	for _, e := range entries {
		n.listed[path.Join(path.Dir(local), e.Name())] = true
	}
	return n.listed[local] || err != nil
}
