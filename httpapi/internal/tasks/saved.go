package tasks

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"

	"pytasks/fsm"
	"pytasks/httpapi/internal/problem"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks"
)

// This file serves single files from the last save of a submitted program.

// programFiles returns the files in the result of a program. Until it has ended, that is the list of its newest save.
func programFiles(t *fsm.Task) []*fsm.File {
	for _, f := range slices.Backward(t.Saved.GetFiles()) {
		if f.Name == wire.ProgramFilesName {
			return []*fsm.File{f}
		}
	}
	if t.Graph.GetFailedInput() != "" { // it has not started, and has the files of that input
		return nil
	}
	return t.ResultFiles
}

// savedFile is GET /task/:id/saved.
func (a *API) savedFile(c *rest.Call) (any, error) {
	t, files, err := a.resultFiles(c)
	if err != nil {
		return nil, err
	}
	var list wire.ProgramFiles
	if f := findFile(files, wire.ProgramFilesName); f != nil && t.Program {
		content, err := a.Files.OpenFile(c.Request.Context(), f.Blob)
		if err != nil {
			return nil, err
		}
		if err := errors.Join(json.NewDecoder(content).Decode(&list), content.Close()); err != nil {
			return nil, fmt.Errorf("read the list of the files: %w", err)
		}
	}
	name := c.Query.Get("path")
	i := slices.IndexFunc(list.Files, func(f wire.ProgramFile) bool { return f.Path == name })
	if i < 0 || list.Parts == nil {
		return nil, problem.Newf(wire.CodeNotFound, "The last save of this task offers no file %.200q. "+
			"`pytasks runs attach` brings all files when the program has ended.", name)
	}
	stored, file := slices.Concat(t.ResultFiles, t.Saved.GetFiles()), list.Files[i]
	content := &savedContent{blocks: list.Blocks[name], parts: list.Parts, opened: map[int]io.ReadSeekCloser{}}
	content.open = func(part wire.File) (io.ReadSeekCloser, error) {
		if f := findFile(stored, part.SHA256); f != nil { // an invited node may have written the list
			return a.Files.OpenFile(c.Request.Context(), f.Blob)
		}
		return nil, fsm.ErrNoBlob
	}
	defer content.close()
	sum := sha256.New()
	for _, b := range content.blocks {
		sum.Write([]byte(b.SHA256))
	}
	name = taskpacks.CleanFileName(path.Base(name))
	described := &fsm.File{Name: name, Type: taskpacks.MediaType(name), Blob: &fsm.Blob{Digest: sum.Sum(nil), Size: file.Size}}
	serveContent(c, described, io.NewSectionReader(content, 0, file.Size))
	return nil, nil
}

// savedContent reads the blocks of a file from the parts of a save.
type savedContent struct {
	blocks []wire.ProgramBlock
	parts  []wire.File
	open   func(wire.File) (io.ReadSeekCloser, error)
	opened map[int]io.ReadSeekCloser
}

// ReadAt implements io.ReaderAt.
func (s *savedContent) ReadAt(p []byte, offset int64) (n int, err error) {
	for more := 0; n < len(p) && err == nil; n += more {
		more, err = s.readSome(p[n:], offset+int64(n))
	}
	return n, err
}

// readSome reads from one block and one part.
func (s *savedContent) readSome(p []byte, offset int64) (int, error) {
	blocks := s.blocks
	for ; len(blocks) > 0 && offset >= blocks[0].Size; blocks = blocks[1:] {
		offset -= blocks[0].Size
	}
	if len(blocks) == 0 || offset < 0 {
		return 0, io.EOF
	}
	last := blocks[len(blocks)-1]
	p = p[:min(int64(len(p)), blocks[0].Size-offset)]
	offset += blocks[0].Offset
	// It opens the parts up to the end of the file at once, because the next save may remove them during a slow download.
	var part io.ReadSeeker
	for i, start := 0, int64(0); i < len(s.parts) && start < last.Offset+last.Size; i++ {
		end := start + s.parts[i].Size
		if end > offset && s.opened[i] == nil {
			content, err := s.open(s.parts[i])
			if err != nil {
				return 0, err
			}
			s.opened[i] = content
		}
		if start <= offset && offset < end {
			part = s.opened[i]
			if _, err := part.Seek(offset-start, io.SeekStart); err != nil {
				return 0, err
			}
			p = p[:min(int64(len(p)), end-offset)]
		}
		start = end
	}
	if part == nil {
		return 0, io.ErrUnexpectedEOF
	}
	return io.ReadFull(part, p)
}

func (s *savedContent) close() {
	for _, part := range s.opened {
		part.Close()
	}
}
