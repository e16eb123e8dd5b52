package command

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/transcript"
)

// This file lets a program ask for checkpoints. A snapshot is their content.

// The names in the folder of a resumable.
const (
	checkpointDir = "checkpoint"
	saveProgram   = "save"
	stoppingFile  = "stopping"
	requestPipe   = "requests" // saveScript writes its process id to it
	replyPrefix   = "reply-"   // followed by that id: the named pipe from which it reads one line
)

const (
	// moveStatus is the exit status with which a program leaves a node that is stopping.
	moveStatus = 75
	// maxReply is how many bytes fit into an empty pipe on all systems.
	maxReply = 500
)

//go:embed save.sh
var saveScript string

// resumable is one attempt of a program. Its checkpoints also have the output so far, because the program will not
// produce that again.
type resumable struct {
	host           *process.Host
	work           *workdir   // the working directory, with its input files; may be nil
	returnsFiles   bool       // the changes in work are part of the result
	stdout, stderr *spool     // nil unless the result has them as streams
	submitted      *submitted // nil unless the task is the program of its run

	own      *workdir // has the names above
	printed  []byte   // process.Output.Stdout of earlier attempts
	hasSaved bool     // the task has a checkpoint
}

// run is Host.RunStreams with checkpoints. It gives work to the program.
func (r *resumable) run(ctx context.Context, p process.Program, s process.Streams) (out process.Output, err error) {
	requests, err := r.prepare(ctx, &p)
	if r.own != nil {
		defer r.own.Remove()
	}
	if err != nil {
		return out, &prepareError{err}
	}
	defer requests.Close()
	s.During = func(running context.Context, hold process.HoldOutput) {
		var wg sync.WaitGroup
		saving, cancel := context.WithCancel(ctx)
		wg.Go(func() { r.serve(running, requests, func() error { return r.save(saving, hold) }) })
		if r.submitted != nil {
			wg.Go(func() { r.submitted.saveRegularly(saving) })
			wg.Go(func() { r.submitted.writes.run(running) })
		}
		call, _ := taskpacks.CallFrom(ctx)
		select {
		case <-call.Stopping:
			if r.announceStop(); r.submitted != nil {
				call.Output.Add(transcript.Notice, []byte("node "+call.Node+" is stopping, and will interrupt the program"))
			}
		case <-running.Done():
		}
		<-running.Done()
		cancel()
		if requests.SetReadDeadline(time.Now()) != nil { // macOS has no deadlines for named pipes
			io.WriteString(requests, "\n")
		}
		wg.Wait()
	}
	if r.submitted != nil {
		out, err = r.submitted.run(ctx, r.host, p, s)
	} else {
		out, err = r.host.RunStreams(ctx, p, s)
	}
	if len(r.printed) > 0 {
		out.Stdout = slices.Concat(r.printed, out.Stdout)
	}
	if err == nil && out.Exit == moveStatus && r.hasSaved && taskpacks.Stopping(ctx) {
		err = taskpacks.ErrMove
	}
	return out, err
}

// prepareError means that the program was not started.
type prepareError struct{ error }

func (e *prepareError) Unwrap() error { return e.error }

// prepare restores the checkpoint, and gives all folders to the program. It returns the node's end of requestPipe.
func (r *resumable) prepare(ctx context.Context, p *process.Program) (*os.File, error) {
	var (
		saved  snapshot
		folder *process.Folder
		err    error
	)
	if r.hasSaved, err = taskpacks.Saved(ctx, &saved); err != nil {
		return nil, err
	}
	if r.work != nil {
		folder, err = r.work.NewSibling()
	} else {
		folder, err = r.host.NewFolder()
	}
	if err != nil {
		return nil, err
	}
	call, _ := taskpacks.CallFrom(ctx)
	r.own = &workdir{Folder: folder, store: call.Files, dir: checkpointDir}
	full := func(name string) string { return path.Join(folder.Root.Name(), name) }
	err = errors.Join(
		folder.Root.Mkdir(checkpointDir, 0o755), unix.Mkfifo(full(requestPipe), 0o600),
		folder.Root.WriteFile(saveProgram, []byte(saveScript), 0o700),
	)
	if err != nil {
		return nil, fmt.Errorf("create the folder for checkpoints: %w", err)
	}
	waitForForks()
	if taskpacks.Stopping(ctx) {
		r.announceStop()
	}
	if r.hasSaved {
		if err := r.restore(ctx, &saved, p); err != nil {
			return nil, fmt.Errorf("restore the checkpoint: %w", err)
		}
	} else if r.work != nil {
		if err := r.work.giveTo(p); err != nil {
			return nil, err
		}
	}
	if r.submitted != nil {
		if err := r.submitted.begin(ctx, r.own, &saved, p); err != nil {
			return nil, fmt.Errorf("prepare the folder: %w", err)
		}
		r.hasSaved = saved.Program.HasCheckpoint
	}
	dir := p.Dir
	if err := folder.GiveTo(p, "."); err != nil {
		return nil, err
	}
	p.Dir = dir
	p.Env = append(slices.Clip(p.Env),
		"PYTASKS_CHECKPOINT="+full(checkpointDir), "PYTASKS_SAVE="+full(saveProgram), "PYTASKS_STOPPING="+full(stoppingFile))
	return folder.OpenPipe(requestPipe)
}

// announceStop creates stoppingFile. If that fails, the program is stopped like one that does not look for it.
func (r *resumable) announceStop() {
	if file, err := r.own.Root.OpenFile(stoppingFile, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644); err == nil {
		file.Close()
	}
}

// serve saves a checkpoint for each request, until ctx ends.
func (r *resumable) serve(ctx context.Context, requests io.Reader, save func() error) {
	lines := bufio.NewReaderSize(requests, 64)
	for {
		id, _, err := lines.ReadLine()
		if err != nil || ctx.Err() != nil {
			return
		}
		if _, err := strconv.ParseUint(string(id), 10, 32); err != nil {
			continue
		}
		name := replyPrefix + string(id)
		reply, err := r.own.OpenPipe(name)
		if err != nil {
			continue
		}
		_ = r.own.Root.Remove(name) // if it stays, it goes with the folder
		text := "saved"
		if err := save(); err != nil {
			text = strings.ReplaceAll(err.Error(), "\n", "; ")
		} else {
			r.hasSaved = true
		}
		_ = reply.SetWriteDeadline(time.Now().Add(10 * time.Second)) // the program may have filled the pipe
		io.WriteString(reply, text[:min(len(text), maxReply)]+"\n")
		reply.Close()
	}
}

// snapshot is the checkpoint of a program.
type snapshot struct {
	Folder  Tree   `json:"folder"`
	Changed Tree   `json:"changed,omitzero"`  // in the working directory
	Deleted []Text `json:"deleted,omitempty"` // input files
	Printed Text   `json:"printed,omitempty"` // process.Output.Stdout
	Stdout  Stream `json:"stdout,omitzero"`
	Stderr  Stream `json:"stderr,omitzero"`

	Program programState `json:"program,omitzero"`
}

var errChanged = errors.New("the folder changed while it was being saved; finish writing before you save")

// save stores a checkpoint. ctx ends with the program, or before it gets a signal to stop: a script may go on
// after that signal has interrupted the command that was writing its files.
func (r *resumable) save(ctx context.Context, hold process.HoldOutput) error {
	if ctx.Err() != nil {
		return errors.New("the attempt is being stopped")
	}
	entries, before, err := r.list()
	if call, _ := taskpacks.CallFrom(ctx); err != nil || call.Save == nil || call.Files == nil {
		return err
	}
	var (
		s                    snapshot
		stdoutErr, stderrErr error
	)
	hold(func(stdout []byte) {
		s.Printed = Text(r.printed) + Text(stdout)
		s.Stdout, stdoutErr = r.stdout.soFar()
		s.Stderr, stderrErr = r.stderr.soFar()
	})
	s.Folder, err = r.own.saveTree(entries)
	if _, after, _ := r.list(); !maps.Equal(before, after) {
		return errChanged
	}
	if err == nil && r.returnsFiles {
		err = s.addChanges(r.work)
	}
	if err := errors.Join(err, stdoutErr, stderrErr, ctx.Err()); err != nil {
		return err
	}
	if r.submitted != nil {
		_, err := r.submitted.save(ctx, &s.Folder, hold, false)
		return err
	}
	return taskpacks.Save(ctx, &s)
}

// list returns what is in the folder for checkpoints. It refuses what would not be the same on another node.
func (r *resumable) list() (entries []Entry, stamps map[string]stamp, err error) {
	if info, err := r.own.Root.Lstat(checkpointDir); err != nil || !info.IsDir() {
		return nil, nil, errors.New("$PYTASKS_CHECKPOINT is no longer a folder")
	}
	stamps = map[string]stamp{}
	err = r.own.WalkIn(checkpointDir, func(name string, info fs.FileInfo) error {
		stamps[name] = r.own.stampOf(name, info)
		inside := strings.TrimPrefix(name, checkpointDir+"/")
		switch {
		case len(entries) == MaxEntries:
			return fmt.Errorf("the folder has more than %d files; put them into an archive", MaxEntries)
		case info.IsDir() || info.Mode().IsRegular():
			entries = append(entries, NewEntry(inside, info))
			return nil
		case info.Mode()&fs.ModeSymlink == 0:
			return fmt.Errorf("%q is a socket, a named pipe or a device; remove it", inside)
		}
		target, err := r.own.Root.Readlink(name)
		if err == nil && (path.IsAbs(target) || !filepath.IsLocal(path.Join(path.Dir(inside), target))) {
			return fmt.Errorf("the link %q is absolute or leads out of the folder; copy the file instead", inside)
		}
		entries = append(entries, Entry{Path: Text(inside), Kind: KindLink, Target: Text(target)})
		return err
	})
	return entries, stamps, err
}

// addChanges stores what the program has changed in its working directory.
func (s *snapshot) addChanges(w *workdir) error {
	entries, _, err := w.changes()
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Kind == KindDeleted {
			s.Deleted = append(s.Deleted, e.Path)
		}
	}
	s.Changed, err = w.saveTree(slices.DeleteFunc(entries, func(e Entry) bool { return e.Kind == KindDeleted }))
	return err
}

// restore puts the files and the output of a checkpoint in place, and gives the working directory to p.
func (r *resumable) restore(ctx context.Context, s *snapshot, p *process.Program) error {
	r.printed = []byte(s.Printed)
	err := errors.Join(r.own.fill(ctx, &s.Folder), r.stdout.add(s.Stdout), r.stderr.add(s.Stderr))
	if err != nil || r.work == nil {
		return err
	}
	return r.work.resume(ctx, s, p)
}

// resume is giveTo with the changes of earlier attempts. They still count as changes afterwards.
func (w *workdir) resume(ctx context.Context, s *snapshot, p *process.Program) error {
	inputs, changed := map[string]stamp{}, map[string]bool{}
	err := w.Walk(func(name string, _ fs.FileInfo) error {
		inputs[name] = stamp{size: -1} // differs from that of any file
		return nil
	})
	for _, deleted := range s.Deleted {
		err = errors.Join(err, w.Root.RemoveAll(w.name(Entry{Path: deleted})))
	}
	if err != nil {
		return err
	}
	err = s.Changed.Each(w.store.Open, func(e Entry, content io.Reader) error {
		name := w.name(e)
		changed[name] = true
		if old, err := w.Root.Lstat(name); err == nil && (!old.IsDir() || e.Kind != KindFolder) {
			if err := w.Root.RemoveAll(name); err != nil {
				return err
			}
		}
		return errors.Join(w.create(e, content), ctx.Err())
	})
	if err == nil {
		err = w.giveTo(p)
	}
	for name, now := range w.before {
		if !changed[name] {
			inputs[name] = now
		}
	}
	w.before = inputs
	return err
}

// soFar returns the output until now. The spool goes on with a copy of it. s may be nil.
func (s *spool) soFar() (Stream, error) {
	if s == nil {
		return Stream{}, nil
	}
	stream, err := s.stream(true)
	if stream.File == nil {
		return stream, err
	}
	stream.File = new(*stream.File) // it points into s
	*s = spool{store: s.store, name: s.name}
	return stream, s.add(stream)
}

// add writes earlier output. If that fails, so does the spool, because its content is incomplete. s may be nil.
func (s *spool) add(earlier Stream) error {
	if s == nil {
		return nil
	}
	if earlier.File == nil {
		_, err := io.WriteString(s, string(earlier.Text))
		return err
	}
	s.begin()
	content, err := s.store.Open(*earlier.File)
	if err == nil {
		defer content.Close()
		_, err = io.Copy(s, content)
	}
	if err != nil {
		s.pipe.CloseWithError(err)
	}
	return err
}
