package process

import (
	"bytes"
	"cmp"
	"context"
	"io"
	"slices"
	"sync"
	"time"

	"pytasks/taskpacks"
)

// keepStderr limits Output.Stderr, in bytes.
const keepStderr = 4 << 10

// Output is what a program returned.
type Output struct {
	Exit   int    // the exit status
	Stdout []byte // standard output, if Program.Stdout is set
	FD4    []byte // what the program wrote to file descriptor 4
	Stderr []byte // the last 4 KiB of what went to the log
	Signal int    // the signal that ended the program; 0 if it exited

	// CutShort means that other processes still ran after Program.Linger, and were killed.
	CutShort bool
	// Lost has some of the files that it has written, or tried to write, where they do not come back: see Program.NamesLost.
	Lost []string
}

// Streams are the standard input, output and error of a program. If a writer fails, the program is
// killed.
type Streams struct {
	Stdin          io.Reader // nil means no input
	Stdout, Stderr io.Writer // nil leaves them as in RunOnce

	// During runs beside the program, and must return when ctx ends, which it does with the program. It may be nil.
	During func(ctx context.Context, hold HoldOutput)
	// Started is called before During. It may be nil.
	Started func(Freeze)
	// BeforeInterrupt is called while the program is frozen. It gets its SIGINT before it continues. It may be nil.
	BeforeInterrupt func(pids []int)
}

// Freeze calls f while the processes of a program are stopped.
type Freeze func(f func(pids []int))

// HoldOutput calls f when the writers of Streams have all that the program has written so far. They get nothing
// more until f returns. stdout is Output.Stdout until now.
type HoldOutput func(f func(stdout []byte))

// RunOnce runs a program until it exits, with stdin as its input. The program starts in an empty
// folder, which is also its HOME and TMPDIR. Standard error goes to the log of ctx's call, and so
// does standard output unless Program.Stdout is set.
//
// If the program exits with any status, the error is nil. Otherwise, it is one of these:
//   - a *taskpacks.Error with ReasonCrash if a signal ended the program, or with ReasonMemory
//   - a permanent *taskpacks.Error if Stdout or FD4 is longer than Config.MaxResult
//   - a *StartError
//   - taskpacks.ErrClosed
//   - an error that wraps ctx.Err(); the processes are gone then
func (h *Host) RunOnce(ctx context.Context, p Program, stdin []byte) (Output, error) {
	return h.RunStreams(ctx, p, Streams{Stdin: bytes.NewReader(stdin)})
}

// RunStreams is RunOnce for input and output of any size. Standard error also goes to the log. If a
// writer has failed, RunStreams returns its error.
func (h *Host) RunStreams(ctx context.Context, p Program, s Streams) (Output, error) {
	if err := h.beginCall(); err != nil {
		return Output{}, err
	}
	defer h.endCall()
	if ctx.Err() != nil {
		return Output{}, stoppedError(ctx, nil)
	}
	began, used := time.Now(), taskpacks.UsageFrom(ctx)
	call, _ := taskpacks.CallFrom(ctx)
	p.resources, p.outside = resourcesOf(ctx), call.Outside
	var err error
	if p.cache, err = h.caches.Hold(ctx, p.Cache, p.Cache.AccountOf(ctx, false)); err != nil {
		return Output{}, err
	}
	defer p.cache.Release()
	var owner string
	if len(p.Argv) > 0 {
		owner = p.Argv[0]
	}
	turn, err := h.awaitTurn(ctx, owner)
	if err != nil {
		return Output{}, err
	}
	defer turn.end()
	if p.User == 0 {
		p.User = h.cfg.Sandbox.NewTaskUser()
	}
	dir, err := h.newFolder(h.cfg.Dir, p.User)
	if err != nil {
		return Output{}, err
	}
	defer h.removeFolder(dir)
	p.Write = append(slices.Clip(p.Write), dir)
	if p.NamesLost {
		if p.tmp, err = h.newFolder(h.cfg.Dir, p.User); err != nil {
			return Output{}, err
		}
		defer h.removeFolder(p.tmp)
		p.Write = append(p.Write, p.tmp)
	}

	// The child* files are the program's ends of the pipes.
	var pipes pipeSet
	childStdin, stdinWriter := pipes.toProcess()
	stderrReader, childStderr := pipes.fromProcess()
	fd4Reader, childFD4 := pipes.fromProcess()
	var stdoutReader *outputReader
	childStdout := childStderr
	if p.Stdout || s.Stdout != nil {
		stdoutReader, childStdout = pipes.fromProcess()
	}
	g, err := h.start(p, dir, &pipes, childStdin, childStdout, childStderr, h.null, childFD4)
	turn.end() // what follows is the task's own work, for which it has a CPU
	if err != nil {
		return Output{}, err
	}
	started := time.Now()
	if p.Background {
		_ = g.setAutogroup(backgroundNice) // the kernel may have none
	}
	h.watcher.add(g)
	log := newLogPipe(stderrReader, keepStderr, nil)
	stdout, stderr := &killingWriter{g: g, to: s.Stdout}, &killingWriter{g: g, to: s.Stderr}
	log.startCall(io.MultiWriter(stderr, taskpacks.Log(ctx)))
	h.wg.Go(log.run)
	var copying sync.WaitGroup
	copying.Go(func() {
		defer stdinWriter.Close()
		if s.Stdin != nil {
			io.Copy(stdinWriter, s.Stdin) // fails if the program does not read its input, which is fine
		}
	})
	fd4, printed := &capture{g: g}, &capture{g: g}
	copying.Go(newCopier(fd4Reader, fd4).run)
	var output *copier
	if stdoutReader != nil {
		if s.Stdout == nil {
			stdout.to = printed
		}
		output = newCopier(stdoutReader, stdout)
		copying.Go(output.run)
	}
	running, ended := context.WithCancel(context.WithoutCancel(ctx))
	var sampled int64
	copying.Go(func() { sampled = samplePeak(running, g.pid) })
	if s.Started != nil {
		s.Started(g.freeze)
	}
	if s.During != nil {
		copying.Go(func() {
			s.During(running, func(f func([]byte)) {
				if output != nil {
					output.hold()
					defer output.mu.Unlock()
				}
				log.hold()
				defer log.mu.Unlock()
				f(printed.kept)
			})
		})
	}

	g.beforeInterrupt = s.BeforeInterrupt
	release := g.stopWith(ctx, 1)
	<-g.done
	ended()
	finished := release()
	h.watcher.remove(g)
	stdinWriter.Close() // a process outside the group may hold the other end
	copying.Wait()
	<-log.ended
	used.Import += started.Sub(began)
	used.Compute += time.Since(started)
	used.CPU, used.Memory = used.CPU+g.cpu, max(used.Memory, g.peak, sampled)
	g.describeOutside(ctx, true)
	used.Crowded = g.cpu >= rereadAfter && h.isCrowded()
	out := Output{Exit: g.status.ExitStatus(), Stderr: []byte(log.finishCall()), CutShort: g.cutShort}
	if g.status.Signaled() {
		out.Signal = int(g.status.Signal())
	}
	out.FD4, out.Stdout = fd4.kept, printed.kept
	if p.NamesLost {
		out.Lost = h.lostFiles(&p, dir)
	}
	longest := max(fd4.size, printed.size)

	switch {
	case !finished:
		return out, stoppedError(ctx, nil)
	case stdout.err != nil || stderr.err != nil:
		return out, cmp.Or(stdout.err, stderr.err)
	case longest > h.cfg.MaxResult:
		return out, tooLarge(longest, h.cfg.MaxResult)
	case g.overMemory.Load() != nil || g.status.Signaled() || h.isClosed():
		return out, g.crashError(string(out.Stderr))
	}
	return out, nil
}

// killingWriter passes the output of a program on. If that fails, it kills the program and discards the rest.
type killingWriter struct {
	g   *group
	to  io.Writer // nil discards the output
	err error
}

func (w *killingWriter) Write(p []byte) (int, error) {
	if w.to != nil && w.err == nil {
		if _, w.err = w.to.Write(p); w.err != nil {
			w.g.kill()
		}
	}
	return len(p), nil
}

// capture holds the output that is a program's result.
type capture struct {
	g    *group
	kept []byte
	size int64 // bytes so far; it stops counting beyond Config.MaxResult
}

// Write kills the program if the result is longer than Config.MaxResult.
func (c *capture) Write(p []byte) (int, error) {
	if limit := c.g.host.cfg.MaxResult; c.size <= limit {
		if c.size += int64(len(p)); c.size > limit {
			c.g.kill()
		} else {
			c.kept = append(c.kept, p...)
		}
	}
	return len(p), nil
}
