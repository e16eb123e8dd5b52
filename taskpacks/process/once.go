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
	"pytasks/taskpacks/internal/launch"
	"pytasks/taskpacks/internal/procgroup"
	"pytasks/taskpacks/internal/workers"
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
func (h *Host) RunStreams(ctx context.Context, program Program, s Streams) (Output, error) {
	if err := h.groups.BeginCall(); err != nil {
		return Output{}, err
	}
	defer h.groups.EndCall()
	if ctx.Err() != nil {
		return Output{}, workers.StoppedError(ctx, nil)
	}
	began, used := time.Now(), taskpacks.UsageFrom(ctx)
	p := launch.NewSpec(ctx, program)
	var err error
	if p.Hold, err = h.starter.Caches.Hold(ctx, p.Cache, p.Cache.AccountOf(ctx, false)); err != nil {
		return Output{}, err
	}
	defer p.Hold.Release()
	var owner string
	if len(p.Argv) > 0 {
		owner = p.Argv[0]
	}
	turn, err := h.keeper.starts.awaitTurn(ctx, owner, h.groups.Closing)
	if err != nil {
		return Output{}, err
	}
	defer turn.end()
	if p.User == 0 {
		p.User = h.cfg.Sandbox.NewTaskUser()
	}
	if p.Home, err = h.space.MakeFolder(h.cfg.Dir, p.User); err != nil {
		return Output{}, err
	}
	defer h.space.Remove(p.Home)
	p.Write = append(slices.Clip(p.Write), p.Home)
	if p.NamesLost {
		if p.Tmp, err = h.space.MakeFolder(h.cfg.Dir, p.User); err != nil {
			return Output{}, err
		}
		defer h.space.Remove(p.Tmp)
		p.Write = append(p.Write, p.Tmp)
	}

	// The child* files are the program's ends of the pipes.
	var pipes launch.Pipes
	childStdin, stdinWriter := pipes.ToProcess()
	stderrReader, childStderr := pipes.FromProcess()
	fd4Reader, childFD4 := pipes.FromProcess()
	var stdoutReader *launch.Reader
	childStdout := childStderr
	if p.Stdout || s.Stdout != nil {
		stdoutReader, childStdout = pipes.FromProcess()
	}
	g, err := h.starter.Start(p, &pipes, childStdin, childStdout, childStderr, h.starter.Null, childFD4)
	turn.end() // what follows is the task's own work, for which it has a CPU
	if err != nil {
		return Output{}, err
	}
	started := time.Now()
	if p.Background {
		g.SetBackground()
	}
	g.WatchMemory()
	log := launch.NewLogPipe(stderrReader, keepStderr, nil)
	stdout, stderr := &killingWriter{g: g, to: s.Stdout}, &killingWriter{g: g, to: s.Stderr}
	log.StartCall(io.MultiWriter(stderr, taskpacks.Log(ctx)))
	h.groups.Go(log.Run)
	var copying sync.WaitGroup
	copying.Go(func() {
		defer stdinWriter.Close()
		if s.Stdin != nil {
			io.Copy(stdinWriter, s.Stdin) // fails if the program does not read its input, which is fine
		}
	})
	fd4, printed := &capture{g: g, limit: h.cfg.MaxResult}, &capture{g: g, limit: h.cfg.MaxResult}
	copying.Go(launch.NewCopier(fd4Reader, fd4).Run)
	var output *launch.Copier
	if stdoutReader != nil {
		if s.Stdout == nil {
			stdout.to = printed
		}
		output = launch.NewCopier(stdoutReader, stdout)
		copying.Go(output.Run)
	}
	running, ended := context.WithCancel(context.WithoutCancel(ctx))
	var sampled int64
	copying.Go(func() { sampled = procgroup.SamplePeak(running, g.PID) })
	if s.Started != nil {
		s.Started(g.Freeze)
	}
	if s.During != nil {
		copying.Go(func() {
			s.During(running, func(f func([]byte)) {
				if output != nil {
					output.Hold()
					defer output.Release()
				}
				log.Hold()
				defer log.Release()
				f(printed.kept)
			})
		})
	}

	g.IsCommand, g.BeforeInterrupt = true, s.BeforeInterrupt
	release := g.StopWith(ctx, 1)
	<-g.Done
	ended()
	finished := release()
	g.UnwatchMemory()
	stdinWriter.Close() // a process outside the group may hold the other end
	copying.Wait()
	<-log.Ended
	used.Import += started.Sub(began)
	used.Compute += time.Since(started)
	used.CPU, used.Memory = used.CPU+g.CPU, max(used.Memory, g.Peak, sampled)
	g.DescribeOutside(ctx, true)
	used.Crowded = g.CPU >= procgroup.RereadAfter && h.groups.IsCrowded()
	out := Output{Exit: g.Status.ExitStatus(), Stderr: []byte(log.FinishCall()), CutShort: g.CutShort}
	if g.Status.Signaled() {
		out.Signal = int(g.Status.Signal())
	}
	out.FD4, out.Stdout = fd4.kept, printed.kept
	if p.NamesLost {
		out.Lost = p.LostFiles()
	}
	longest := max(fd4.size, printed.size)

	switch {
	case !finished:
		return out, workers.StoppedError(ctx, nil)
	case stdout.err != nil || stderr.err != nil:
		return out, cmp.Or(stdout.err, stderr.err)
	case longest > h.cfg.MaxResult:
		return out, workers.TooLarge(longest, h.cfg.MaxResult)
	case g.WasOverMemory() || g.Status.Signaled() || h.groups.IsClosed():
		return out, g.CrashError(string(out.Stderr))
	}
	return out, nil
}

// killingWriter passes the output of a program on. If that fails, it kills the program and discards the rest.
type killingWriter struct {
	g   *launch.Process
	to  io.Writer // nil discards the output
	err error
}

func (w *killingWriter) Write(p []byte) (int, error) {
	if w.to != nil && w.err == nil {
		if _, w.err = w.to.Write(p); w.err != nil {
			w.g.Kill()
		}
	}
	return len(p), nil
}

// capture holds the output that is a program's result.
type capture struct {
	g     *launch.Process
	limit int64 // Config.MaxResult
	kept  []byte
	size  int64 // bytes so far; it stops counting beyond Config.MaxResult
}

// Write kills the program if the result is longer than Config.MaxResult.
func (c *capture) Write(p []byte) (int, error) {
	if c.size <= c.limit {
		if c.size += int64(len(p)); c.size > c.limit {
			c.g.Kill()
		} else {
			c.kept = append(c.kept, p...)
		}
	}
	return len(p), nil
}
