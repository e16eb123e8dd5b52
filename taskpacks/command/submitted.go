package command

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/process"
	"pytasks/taskpacks/shelljob"
	"pytasks/taskpacks/transcript"
)

// This file has what differs if a Job is the program of its run: the node saves its output and its folder regularly.

const (
	// The first save comes after firstSave. The time between saves then doubles up to saveEvery, or is saveCost times as
	// long as the last one has taken.
	firstSave, saveEvery, saveCost = time.Second, 10 * time.Second, 20
	// showAfter is how long a save may wait before the files are stored for those who watch.
	showAfter = 2 * time.Second
	// clientDir is beside checkpointDir. The Python client notes there what must fit the saved folder.
	clientDir = "client"
)

// programState is the part of a snapshot that the node saves without being asked.
type programState struct {
	Time          time.Time        `json:"time"`
	Changes       []taskpacks.File `json:"changes,omitempty"` // of the caller's folder
	Aside         string           `json:"aside,omitempty"`   // a notice about the unfinished files in Changes
	Client        Tree             `json:"client,omitzero"`
	Output        []taskpacks.File `json:"output,omitempty"`
	HasCheckpoint bool             `json:"has_checkpoint,omitempty"` // the program has asked for one
	RepeatedFrom  int64            `json:"repeated_from,omitempty"`  // the position of that in the output

	// Earlier, unless it is nil, has the folders for a restart, because the files in Changes do not fit each other.
	Earlier *programState `json:"earlier,omitempty"`
	// Newer is like Changes, but only for those who watch the program. A restart could not use it.
	Newer []taskpacks.File `json:"newer,omitempty"`
}

// submitted is one attempt of a program.
type submitted struct {
	call   taskpacks.Call
	folder taskpacks.WholeSaver // nil if the program has no copy of a folder
	client *workdir
	writes writeWatch
	lost   error // the result of end

	mu           sync.Mutex // held during a whole save; guards the following
	checkpoint   Tree       // snapshot.Folder
	state        programState
	savedAt      time.Time
	clientFiles  []Entry          // what state.Client is made of
	storedOutput []taskpacks.File // state.Output, once this attempt has saved it
}

// begin restores what earlier attempts have saved, and tells the user about them.
func (s *submitted) begin(ctx context.Context, own *workdir, saved *snapshot, p *process.Program) error {
	if len(s.call.Saved) > 0 {
		s.checkpoint, s.state = saved.Folder, saved.Program
		s.state.Newer = nil
	}
	if e := s.state.Earlier; e != nil {
		s.state.Time, s.state.Changes, s.state.Aside, s.state.Client, s.state.Earlier = e.Time, e.Changes, e.Aside, e.Client, nil
	}
	if err := s.inherit(ctx); err != nil {
		return fmt.Errorf("start with the files of the earlier programs: %w", err)
	}
	s.client = &workdir{Folder: own.Folder, store: own.store, dir: clientDir}
	if err := errors.Join(own.Root.Mkdir(clientDir, 0o755), s.client.fill(ctx, &s.state.Client)); err != nil {
		return err
	}
	p.Env = append(slices.Clip(p.Env), "_PYTASKS_PROGRAM="+path.Join(own.Root.Name(), clientDir), "_PYTASKS_RUN="+s.call.Run)
	var earlier []transcript.Segment
	for _, f := range s.state.Output {
		content, err := own.store.Open(f)
		if err != nil {
			return err
		}
		segment, err := transcript.ReadSegment(transcript.StartOf(f.Name), content)
		if earlier = append(earlier, segment); err != nil {
			return err
		}
	}
	if s.call.Output.Begin(s.call.Attempt, earlier, s.state.RepeatedFrom); s.call.Attempt == 1 {
		return nil
	}
	text := fmt.Sprintf("the program has restarted on node %s (attempt %d)", s.call.Node, s.call.Attempt)
	if s.folder != nil && s.state.Changes != nil {
		appended, err := s.folder.Restore(ctx, s.state.Changes)
		if err != nil {
			return err
		}
		text += ", with its files of " + s.state.Time.Format(time.DateTime+" MST")
		if len(appended) > 0 {
			text += fmt.Sprintf(". If the program itself has appended to %.200s, that may now get lines twice",
				strings.Join(appended, " or "))
		}
	}
	s.call.Output.Add(transcript.Restart, []byte(text))
	return nil
}

func (s *submitted) inherit(ctx context.Context) error {
	isUnlike := func(save []taskpacks.File) bool { return (len(save) == 1) != (s.folder == nil) }
	switch {
	case slices.ContainsFunc(s.call.Earlier, isUnlike): // of a folder in place, a save has only the list
		return taskpacks.Permanent(errors.New("only some of the programs use their folder in place; " +
			"attach to the earlier runs in that folder, and submit again without --after"))
	case len(s.call.Earlier) == 0 || s.folder == nil:
		return nil
	}
	return s.folder.Inherit(ctx, s.call.Earlier)
}

// tell adds a notice to the transcript, unless it is empty.
func (s *submitted) tell(text string) {
	if text != "" {
		s.call.Output.Add(transcript.Notice, []byte(text))
	}
}

// run is Host.RunStreams with a last save. When ctx ends, it notes what the program is writing before that gets a signal.
func (s *submitted) run(
	ctx context.Context, host *process.Host, p process.Program, streams process.Streams,
) (process.Output, error) {
	if s.writes.folder, streams.Started = s.folder, s.writes.start; s.folder != nil {
		streams.BeforeInterrupt = s.writes.beforeInterrupt
	}
	out, err := host.RunStreams(ctx, p, streams)
	if s.writes.freeze != nil {
		s.lost = s.end(ctx, out, err)
	}
	return out, err
}

// printer adds a stream to the transcript. Others may read that, so it hides the program's token.
type printer struct {
	call taskpacks.Call
	kind transcript.Kind
}

func (w printer) Write(p []byte) (int, error) {
	text := p
	for _, v := range w.call.Env {
		if token, ok := strings.CutPrefix(v, "PYTASKS_TOKEN="); ok && bytes.Contains(p, []byte(token)) {
			text = bytes.ReplaceAll(p, []byte(token), []byte("***"))
		}
	}
	w.call.Output.Add(w.kind, text)
	return len(p), nil
}

// saveRegularly runs until ctx ends. If the program is in the middle of a file, a save waits for up to another interval.
func (s *submitted) saveRegularly(ctx context.Context) {
	hasWarned, showAt := false, time.Now()
	for interval, pause, waited := firstSave, firstSave, time.Duration(0); ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		took, err := s.save(ctx, nil, nil, waited < interval)
		if errors.Is(err, taskpacks.ErrBeingWritten) {
			if waited >= max(interval, saveEvery) && !hasWarned && !s.hasCheckpoint() {
				s.tell("a restart would lose the latest files: " + err.Error() + ". If it only grows, append to it " +
					"(mode \"a\", >> or tee -a). Otherwise, run $PYTASKS_SAVE at moments when your files are whole")
				hasWarned = true
			}
			if waited >= showAfter && time.Now().After(showAt) {
				showAt = time.Now().Add(max(saveEvery, saveCost*s.saveNewer(ctx)))
			}
			pause = max(firstSave/2, saveCost*took)
			waited += pause
			continue
		}
		if err != nil && ctx.Err() == nil && !hasWarned {
			s.tell("a restart would lose the latest files: " + err.Error())
		}
		interval = max(min(2*interval, saveEvery), saveCost*took)
		pause, waited, hasWarned = interval, 0, err != nil
	}
}

// saveNewer stores programState.Newer, and returns how long it has stopped the program. Errors only delay the next one.
func (s *submitted) saveNewer(ctx context.Context) (took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, began, err := snapshot{Folder: s.checkpoint, Program: s.state}, time.Now(), taskpacks.ErrBeingWritten
	s.writes.freeze(func(pids []int) {
		if writes, isAlive := s.writes.look(pids); isAlive {
			next.Program.Newer, _, err = s.folder.SaveWhole(ctx, pids, writes)
		}
	})
	took = time.Since(began)
	if err == nil && !slices.Equal(next.Program.Newer, s.state.Newer) && ctx.Err() == nil && taskpacks.Save(ctx, &next) == nil {
		s.state = next.Program
	}
	return took
}

func (s *submitted) hasCheckpoint() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state.HasCheckpoint
}

// save stores what has changed since the last time, and returns how long it has stopped the program. checkpoint and hold
// are nil unless the program has asked for it.
func (s *submitted) save(
	ctx context.Context, checkpoint *Tree, hold process.HoldOutput, mayWait bool,
) (took time.Duration, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, clientFiles, began := snapshot{Folder: s.checkpoint, Program: s.state}, s.clientFiles, time.Now()
	state := &next.Program
	if s.folder != nil {
		s.writes.freeze(func(pids []int) {
			var writes taskpacks.Writes // with a checkpoint, the program says that its files are whole
			if checkpoint == nil {
				writes, err = s.writes.atSave(pids, mayWait)
			}
			if err == nil {
				clientFiles, err = s.saveFolder(ctx, state, pids, writes)
			}
		})
	} else if inPlace, ok := s.call.Folder.(interface{ Changes() []taskpacks.File }); ok {
		state.Newer = inPlace.Changes() // tells those who watch where the files are
	}
	took = time.Since(began)
	if err != nil && (checkpoint != nil || time.Since(s.savedAt) < saveEvery) {
		return took, err
	} else if err != nil { // the output is still worth saving
		*state, clientFiles = s.state, s.clientFiles
	}
	if checkpoint != nil {
		hold(func([]byte) {
			s.call.Output.Add(transcript.Checkpoint, nil)
			segments := s.call.Output.Segments()
			next.Folder, state.HasCheckpoint, state.RepeatedFrom = *checkpoint, true, segments[len(segments)-1].End()
		})
	}
	var failed error
	if state.Output, failed = s.saveOutput(); failed != nil || reflect.DeepEqual(*state, s.state) {
		return took, errors.Join(err, failed)
	}
	if failed = ctx.Err(); failed == nil {
		failed = taskpacks.Save(ctx, &next)
	}
	if failed == nil {
		s.checkpoint, s.state, s.clientFiles, s.storedOutput = next.Folder, *state, clientFiles, state.Output
		s.savedAt = time.Now()
	}
	return took, errors.Join(err, failed)
}

// saveFolder updates state with the caller's folder and that of the client. It returns the files in the latter.
func (s *submitted) saveFolder(
	ctx context.Context, state *programState, pids []int, writes taskpacks.Writes,
) (files []Entry, err error) {
	began := time.Now()
	changes, aside, err := s.folder.SaveWhole(ctx, pids, writes)
	if err != nil {
		return nil, err
	}
	if state.Newer = nil; !slices.Equal(changes, state.Changes) {
		state.Changes, state.Time, state.Aside = changes, began.UTC(), describeAside(aside)
	}
	err = s.client.WalkIn(clientDir, func(name string, info fs.FileInfo) error {
		if info.Mode().IsRegular() {
			files = append(files, NewEntry(strings.TrimPrefix(name, clientDir+"/"), info))
		}
		return nil
	})
	if err == nil && !slices.Equal(files, s.clientFiles) {
		state.Client, err = s.client.saveTree(files)
	}
	return files, err
}

// saveOutput returns the files of the transcript. It stores those that the last save did not have.
func (s *submitted) saveOutput() (files []taskpacks.File, err error) {
	for _, segment := range s.call.Output.Segments() {
		isSame := func(f taskpacks.File) bool { return f.Name == segment.Name() && f.Size == int64(len(segment.Data)) }
		if i := slices.IndexFunc(s.storedOutput, isSame); i >= 0 {
			files = append(files, s.storedOutput[i])
		} else if len(segment.Data) > 0 {
			file, err := s.call.Files.Save(bytes.NewReader(segment.Data), segment.Name(), transcript.MediaType)
			if files = append(files, file); err != nil {
				return s.state.Output, fmt.Errorf("store the output: %w", err)
			}
		}
	}
	return files, nil
}

// end stores the folder and the output of a program that has ended, with the error runErr. After an error, those of the
// last save stay.
func (s *submitted) end(ctx context.Context, out process.Output, runErr error) (err error) {
	// Such an attempt has no result, so its files need a checkpoint.
	isRequeued := errors.Is(ctx.Err(), context.Canceled) || taskpacks.Stopping(ctx) && out.Exit == moveStatus
	ctx = context.WithoutCancel(ctx)
	if s.folder != nil {
		state, writes := s.state, s.writes.atEnd(out, runErr)
		writes.ForRestart = isRequeued
		if _, err = s.saveFolder(ctx, &state, nil, writes); errors.Is(err, taskpacks.ErrBeingWritten) {
			state.Earlier, writes.ForRestart = new(s.state), false
			_, err = s.saveFolder(ctx, &state, nil, writes)
		}
		if err == nil {
			s.state = state
		} else if isRequeued {
			s.tell("the files are those of the last save, because a further one has failed: " + err.Error())
		}
		s.tell(s.state.Aside)
	}
	if isRequeued && len(out.Lost) > 0 { // otherwise, the result says this
		s.tell(string(shelljob.LostNote(out.Lost)))
	}
	var failed error
	if s.state.Output, failed = s.saveOutput(); isRequeued {
		failed = errors.Join(failed, taskpacks.Save(ctx, &snapshot{Folder: s.checkpoint, Program: s.state}))
	}
	return errors.Join(err, failed)
}
