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
	"pytasks/taskpacks/transcript"
)

// This file has what differs if a Job is the program of its run: the node saves its output and its folder regularly.

const (
	// The first save comes after firstSave. The time between saves then doubles up to saveEvery, or is saveCost times as
	// long as the last one has taken.
	firstSave, saveEvery, saveCost = time.Second, 10 * time.Second, 20
	// awaitWrites is how long a regular save is put off because the program is in the middle of a file.
	awaitWrites = 20 * time.Second
	// clientDir is beside checkpointDir. The Python client notes there what must fit the saved folder.
	clientDir = "client"
)

// programState is the part of a snapshot that the node saves without being asked.
type programState struct {
	Time          time.Time        `json:"time"`
	Changes       []taskpacks.File `json:"changes,omitempty"` // of the caller's folder
	Client        Tree             `json:"client,omitzero"`
	Output        []taskpacks.File `json:"output,omitempty"`
	HasCheckpoint bool             `json:"has_checkpoint,omitempty"` // the program has asked for one
	RepeatedFrom  int64            `json:"repeated_from,omitempty"`  // the position of that in the output
}

// submitted is one attempt of a program.
type submitted struct {
	call   taskpacks.Call
	folder taskpacks.FolderSaver // nil if the program has no copy of a folder
	client *workdir
	freeze process.Freeze // nil until the program has started
	lost   error          // the result of end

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

// saveRegularly runs until ctx ends.
func (s *submitted) saveRegularly(ctx context.Context) {
	hasWarned := false
	for pause, waited := firstSave, time.Duration(0); ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		took, err := s.save(ctx, nil, nil, waited < awaitWrites)
		if errors.Is(err, taskpacks.ErrBeingWritten) {
			pause = max(firstSave, saveCost*took)
			waited += pause
			continue
		}
		if err != nil && ctx.Err() == nil && !hasWarned {
			s.call.Output.Add(transcript.Notice, []byte("a restart would lose the latest files: "+err.Error()))
		}
		pause, waited, hasWarned = max(min(2*pause, saveEvery), saveCost*took), 0, err != nil
	}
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
		s.freeze(func(pids []int) {
			if state.Changes, err = s.folder.Save(ctx, pids, mayWait); err == nil {
				clientFiles, err = s.saveClient(state)
			}
		})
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
	if !slices.Equal(state.Changes, s.state.Changes) {
		state.Time = began.UTC()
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

func (s *submitted) saveClient(state *programState) (files []Entry, err error) {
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

// end stores the folder and the output of a program that has ended. After an error, those of the last save stay.
func (s *submitted) end(ctx context.Context, out process.Output) (err error) {
	if errors.Is(ctx.Err(), context.Canceled) {
		// Its node has interrupted it. Unless it has handled that, a file may be half written.
		if taskpacks.Stopping(ctx) && out.Signal == 0 && (out.Exit == 0 || out.Exit == moveStatus) {
			_, err = s.save(context.WithoutCancel(ctx), nil, nil, false)
		}
		return err
	}
	if s.folder != nil {
		if _, err = s.folder.Save(ctx, nil, false); err == nil {
			_, err = s.saveClient(&s.state)
		}
	}
	var failed error
	s.state.Output, failed = s.saveOutput()
	return errors.Join(err, failed)
}
