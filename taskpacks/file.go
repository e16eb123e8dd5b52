package taskpacks

import (
	"bytes"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"hash"
	"io"
	"mime"
	"path"
	"strings"
	"unicode"
	"unicode/utf8"

	"pytasks/taskpacks/rawjson"
)

// File is a file in the arguments or the result of a task. In JSON, it is an object that programs can
// pass on without knowing what it is:
//
//	{"$file": "<SHA-256 of the content>", "name": "plot.png", "size": 123, "type": "image/png"}
type File struct {
	Digest string `json:"$file"` // 64 hexadecimal digits
	Name   string `json:"name,omitempty"`
	Size   int64  `json:"size"` // in bytes
	Type   string `json:"type,omitempty"`
	// Path is where the code of a running task finds the file. For a new file in its result, the code
	// leaves the digest empty, and sets the path. Callers never see a path.
	Path string `json:"path,omitempty"`
}

// ValueType is the media type of a File that holds a large value. Clients and runners create and read such
// files by themselves, and the code of a task never gets their paths.
const ValueType = "application/vnd.pytasks.value"

// EphemeralType replaces ValueType for a new value that a running program can send or compute again. The cluster may
// then keep only one copy, under a name that is no SHA-256. The stored File has ValueType.
const EphemeralType = "application/vnd.pytasks.ephemeral"

// Ephemeral marks the content of a File with EphemeralType for the node's stores.
type Ephemeral struct {
	io.Reader
	Sum hash.Hash // if set, the store writes the content to it, too
}

// Files opens the files in the arguments of a call, and stores the files that the call returns.
type Files interface {
	// Open opens a file in the arguments.
	Open(f File) (io.ReadCloser, error)
	// Save stores a file for the result. If typ is "", the media type depends on the name.
	Save(content io.Reader, name, typ string) (File, error)
}

// errNoFiles means that the code runs outside a task.
var errNoFiles = errors.New("there is no cluster to store files: this runs outside a task")

// OpenFile opens a file in the arguments of a func.
func OpenFile(ctx context.Context, f File) (io.ReadCloser, error) {
	if c, ok := CallFrom(ctx); ok && c.Files != nil {
		return c.Files.Open(f)
	}
	return nil, errNoFiles
}

// SaveFile stores a file. A func can then return the File, also inside lists and structs.
func SaveFile(ctx context.Context, name string, content io.Reader) (File, error) {
	if c, ok := CallFrom(ctx); ok && c.Files != nil {
		return c.Files.Save(content, name, "")
	}
	return File{}, errNoFiles
}

// fileKey is the key that makes a JSON object a File.
const fileKey = "$file"

// SHA256 returns the digest as bytes. ok is false if it is not one.
func (f *File) SHA256() (digest [32]byte, ok bool) {
	if len(f.Digest) != 2*len(digest) {
		return digest, false
	}
	_, err := hex.Decode(digest[:], []byte(f.Digest))
	return digest, err == nil
}

// HasFiles reports whether a JSON text may contain a File. It is fast.
func HasFiles(text []byte) bool { return bytes.Contains(text, []byte(`"`+fileKey+`"`)) }

// ReplaceFiles calls replace for every object in a JSON value that has the form of a File. What
// replace returns takes the place of the object; nil leaves it as it is. If nothing is replaced,
// ReplaceFiles returns value itself.
func ReplaceFiles(value json.RawMessage, replace func(File) (json.RawMessage, error)) (json.RawMessage, error) {
	if !HasFiles(value) {
		return value, nil
	}
	var out []byte // replaces the first copied bytes of value
	copied := 0
	for start, end := range rawjson.ObjectsWith(value, fileKey) {
		f, ok := parseFile(value[start:end])
		if !ok {
			continue
		}
		text, err := replace(f)
		if err != nil {
			return nil, err
		}
		if text != nil {
			out = append(append(out, value[copied:start]...), text...)
			copied = end
		}
	}
	if out == nil {
		return value, nil
	}
	return append(out, value[copied:]...), nil
}

// parseFile reads a JSON value as a File. ok is false if it is something else.
func parseFile(value []byte) (f File, ok bool) {
	for key, member := range rawjson.Members(value) {
		text, isText := rawjson.Text(member)
		switch string(key) {
		case fileKey:
			f.Digest, ok = string(text), isText
		case "name":
			f.Name = string(text)
		case "type":
			f.Type = string(text)
		case "path":
			f.Path = string(text)
		case "size":
			_ = json.Unmarshal(member, &f.Size) // callers may send anything; the cluster knows the size
		}
	}
	return f, ok
}

// maxFileName is the longest name of a file, in bytes. It is that of most file systems.
const maxFileName = 255

// CleanFileName returns a name that is safe to use for a file in a folder. It removes folders and
// characters that cannot be printed. If nothing is left, it returns "file".
func CleanFileName(name string) string {
	name = path.Base(strings.ReplaceAll(name, `\`, "/"))
	name = strings.Map(func(r rune) rune {
		if r == utf8.RuneError || !unicode.IsPrint(r) {
			return -1
		}
		return r
	}, name)
	for len(name) > maxFileName { // keep the end, which says what type the file has
		_, size := utf8.DecodeRuneInString(name)
		name = name[size:]
	}
	if strings.Trim(name, "./ ") == "" {
		return "file"
	}
	return name
}

// mediaTypes has the types of common files by the end of their names. Package mime reads the tables
// of the machine, which differ between nodes.
var mediaTypes = map[string]string{
	".avif": "image/avif", ".gif": "image/gif", ".jpeg": "image/jpeg", ".jpg": "image/jpeg", ".png": "image/png",
	".svg": "image/svg+xml", ".tif": "image/tiff", ".tiff": "image/tiff", ".webp": "image/webp",
	".csv": "text/csv", ".htm": "text/html", ".html": "text/html", ".log": "text/plain", ".md": "text/markdown",
	".txt": "text/plain", ".json": "application/json", ".pdf": "application/pdf", ".xml": "application/xml",
	".gz": "application/gzip", ".tar": "application/x-tar", ".zip": "application/zip",
	".parquet": "application/vnd.apache.parquet",
	".xlsx":    "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
	".mp3":     "audio/mpeg", ".mp4": "video/mp4", ".wav": "audio/wav", ".webm": "video/webm",
}

// CleanMediaType returns a media type without parameters. If typ is invalid or too general, the
// type depends on the name of the file.
func CleanMediaType(typ, name string) string {
	t, _, err := mime.ParseMediaType(typ)
	switch {
	case err != nil, len(t) > maxMediaType:
	case t == "application/octet-stream", t == "application/x-www-form-urlencoded": // curl sends the second one
	default:
		return t
	}
	return MediaType(name)
}

// maxMediaType is the longest media type, in bytes.
const maxMediaType = 127

// MediaType returns the media type of a file by its name.
func MediaType(name string) string {
	if t := mediaTypes[strings.ToLower(path.Ext(name))]; t != "" {
		return t
	}
	return "application/octet-stream"
}
