package wasm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/tetratelabs/wazero"

	"pytasks/taskpacks"
	"pytasks/taskpacks/program"
)

// maxModule limits the size of a module's file, in bytes.
const maxModule = 256 << 20

// wasiModule is the only module from which a pack's modules can import functions.
const wasiModule = "wasi_snapshot_preview1"

// Pack is an open pack with the machine code of its modules.
type Pack struct {
	taskpacks.Pack
	host *Host
	code map[string]wazero.CompiledModule // by file, because tasks may share a module

	mu     sync.Mutex
	closed bool // guarded by mu
	calls  int  // running calls; guarded by mu
}

// task is a task of a pack, and how to run it.
type task struct {
	short  string // the task's name in the manifest
	module string // the name of the module's file
	code   wazero.CompiledModule
	memory int64 // limit in bytes, a multiple of pageSize
	text   bool  // standard output is text, not JSON
}

// Open compiles the modules of the pack in dir. For a large module that is not in h's cache, this
// takes a second or two. Errors are for the pack's author: a module is missing, is not a WASI
// command, or needs too much memory.
func Open(ctx context.Context, dir string, m *taskpacks.Manifest, h *Host) (*Pack, error) {
	p := &Pack{host: h, code: map[string]wazero.CompiledModule{}}
	pack, err := program.Pack(m, func(short string, _ taskpacks.Spec) (taskpacks.Run, error) {
		t, err := p.open(ctx, dir, m.Tasks[short])
		if err != nil {
			return nil, err
		}
		t.short = short
		return func(ctx context.Context, args json.RawMessage) (json.RawMessage, error) { return p.call(ctx, t, args) }, nil
	})
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	for i := range pack.Funcs {
		pack.Funcs[i].Offline, pack.Funcs[i].ReadsNoFiles = true, true
	}
	p.Pack = pack
	return p, nil
}

// open prepares one task.
func (p *Pack) open(ctx context.Context, dir string, m taskpacks.TaskManifest) (*task, error) {
	switch {
	case m.Module == "":
		return nil, errors.New(`it has no module: add "module": "main.wasm"`)
	case len(m.Argv) > 0:
		return nil, fmt.Errorf("argv is only for packs of kind %q: a module gets the task's name as its first argument",
			taskpacks.PackCommand)
	case m.Input != "" && m.Input != "json":
		return nil, fmt.Errorf("input %q: use \"json\" or leave it out, because modules read JSON from standard input",
			m.Input)
	case m.Output != "" && m.Output != "json" && m.Output != "text":
		return nil, fmt.Errorf("output %q: use \"json\" or \"text\", or leave it out", m.Output)
	case int64(m.Memory) > p.host.cfg.MaxMemory:
		return nil, fmt.Errorf("memory %d: the limit of this node is %d bytes: use less, or raise the node's limit",
			m.Memory, p.host.cfg.MaxMemory)
	}
	code := p.code[m.Module]
	if code == nil {
		module, err := readModule(dir, m.Module)
		if err != nil {
			return nil, err
		}
		if code, err = p.host.compile(ctx, module); err != nil {
			return nil, fmt.Errorf("%s is not a valid module: %w", m.Module, err)
		}
		p.code[m.Module] = code
	}
	memory := cmp.Or(int64(m.Memory), p.host.cfg.MaxMemory)
	t := &task{module: filepath.Base(m.Module), code: code, memory: memory - memory%pageSize, text: m.Output == "text"}
	if err := p.host.check(code, t.memory); err != nil {
		return nil, fmt.Errorf("%s: %w", m.Module, err)
	}
	return t, nil
}

func readModule(dir, name string) ([]byte, error) {
	if !filepath.IsLocal(name) {
		return nil, fmt.Errorf("module %q: use a file inside the pack's folder, such as \"main.wasm\"", name)
	}
	f, err := os.OpenInRoot(dir, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%s does not exist: build it before you install the pack, "+
			"in Go with \"GOOS=wasip1 GOARCH=wasm go build -o %s .\"", name, name)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	defer f.Close()
	module, err := io.ReadAll(io.LimitReader(f, maxModule+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(module) > maxModule {
		return nil, fmt.Errorf("%s is larger than the limit of %d bytes", name, maxModule)
	}
	if module, err = limitTables(module); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return joinData(module), nil
}

// check returns an error if the module cannot run with limit bytes of memory.
func (h *Host) check(code wazero.CompiledModule, limit int64) error {
	const how = "build it as a WASI preview 1 command"
	for _, f := range code.ImportedFunctions() {
		module, name, _ := f.Import()
		if module != wasiModule || h.wasi[name] == nil {
			return fmt.Errorf("it imports %s.%s, which is not part of %s: %s", module, name, wasiModule, how)
		}
	}
	start := code.ExportedFunctions()["_start"]
	memory := code.ExportedMemories()["memory"]
	switch {
	case len(code.ImportedMemories()) > 0:
		return fmt.Errorf("it imports its memory: %s", how)
	case start == nil || len(start.ParamTypes())+len(start.ResultTypes()) > 0:
		return fmt.Errorf("it is a library without _start: %s, with a main function", how)
	case memory == nil:
		return fmt.Errorf("it does not export its memory: %s", how)
	case int64(memory.Min())*pageSize > limit:
		return fmt.Errorf("it needs %d bytes of memory to start, but the limit is %d: "+
			"raise \"memory\" of its task, or the node's limit", int64(memory.Min())*pageSize, limit)
	}
	return nil
}

// call runs a task.
func (p *Pack) call(ctx context.Context, t *task, args json.RawMessage) (json.RawMessage, error) {
	if err := p.startCall(); err != nil {
		return nil, err
	}
	defer p.endCall()
	return p.host.call(ctx, t, args)
}

func (p *Pack) startCall() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return taskpacks.ErrClosed
	}
	p.calls++
	return nil
}

func (p *Pack) endCall() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls--
	if err := p.releaseCode(); err != nil {
		p.host.log.Warn("could not release machine code", "pack", p.Name, "err", err)
	}
}

// releaseCode frees the machine code if the pack is closed and no call is running. The caller holds
// mu.
func (p *Pack) releaseCode() error {
	if !p.closed || p.calls > 0 {
		return nil
	}
	var errs []error
	for _, code := range p.code {
		errs = append(errs, code.Close(context.Background()))
	}
	p.code = nil
	return errors.Join(errs...)
}

// Close releases the machine code when the last running call has finished, and does not wait for
// that. Later calls return taskpacks.ErrClosed. You can call Close twice.
func (p *Pack) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	return p.releaseCode()
}
