package command

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
)

// This file lets a program ask for checkpoints. snapshot.go has their content.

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
	work           *workdir // the working directory, with its input files; may be nil
	returnsFiles   bool     // the changes in work are part of the result
	stdout, stderr *spool   // nil unless the result has them as streams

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
		call, _ := taskpacks.CallFrom(ctx)
		select {
		case <-call.Stopping:
			r.announceStop()
		case <-running.Done():
		}
		<-running.Done()
		cancel()
		if requests.SetReadDeadline(time.Now()) != nil { // macOS has no deadlines for named pipes
			io.WriteString(requests, "\n")
		}
		wg.Wait()
	}
	out, err = r.host.RunStreams(ctx, p, s)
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
