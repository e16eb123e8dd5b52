package wasm

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	"github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"

	"pytasks/taskpacks"
)

// pageSize is the size of a page of a module's memory, in bytes. Memory grows by whole pages.
const pageSize = 64 << 10

// maxMemory is the most memory that a module can address, in bytes.
const maxMemory = 4 << 30

// Config configures a Host.
type Config struct {
	Dir       string       // for the folders of running calls; created if missing
	Cache     string       // for compiled code; created if missing, emptied if damaged; "" compiles at each start
	MaxMemory int64        // limit for a module's memory, in bytes, from 64 KiB to 4 GiB; 0 means 256 MiB
	MaxResult int64        // limit for a result, in bytes; 0 means 1 MiB
	Logger    *slog.Logger // nil means slog.Default()
}

func (c *Config) fill() {
	c.MaxMemory = min(cmp.Or(c.MaxMemory, 256<<20), maxMemory)
	c.MaxResult = cmp.Or(c.MaxResult, 1<<20)
	c.Logger = cmp.Or(c.Logger, slog.Default())
}

func (c *Config) validate() error {
	switch {
	case c.Dir == "":
		return errors.New("wasm: Config.Dir is empty: set a folder for the files of running tasks")
	case c.MaxMemory < pageSize:
		return fmt.Errorf("wasm: Config.MaxMemory is %d bytes: use %d or more, or 0 for 256 MiB", c.MaxMemory, pageSize)
	case c.MaxResult < 0:
		return errors.New("wasm: Config.MaxResult is negative: use 0 for 1 MiB")
	}
	return nil
}

// Host runs modules. A node has one Host for all of its packs. It is safe for concurrent use.
type Host struct {
	cfg     Config
	log     *slog.Logger
	runtime wazero.Runtime
	cache   *cache
	env     []string                          // see SetEnv
	wasi    map[string]api.FunctionDefinition // the functions that modules may import, by name

	compiling sync.Mutex // held while compiling, so that only one module is compiled at a time

	mu      sync.Mutex
	closed  bool               // guarded by mu
	calls   map[*call]struct{} // running calls; guarded by mu
	folders []string           // empty folders for the next calls; guarded by mu
	wg      sync.WaitGroup     // running calls; added to under mu while not closed
}

// SetEnv sets environment variables for all modules, as "KEY=value". Those of a call replace them. Call it
// before the first call.
func (h *Host) SetEnv(env []string) { h.env = env }

// New returns a Host. Two Hosts must not share cfg.Cache.
func New(cfg Config) (*Host, error) {
	cfg.fill()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("wasm: make scratch folder: %w", err)
	}
	h := &Host{cfg: cfg, log: cfg.Logger.With("component", "wasm"), calls: map[*call]struct{}{}}
	h.cache = openCache(cfg.Cache, h.log)

	// The runtime has no memory limit, because each call has its own, and must know whether it was
	// reached.
	ctx := context.Background()
	h.runtime = wazero.NewRuntimeWithConfig(ctx, wazero.NewRuntimeConfig().
		WithCompilationCache(h.cache.code).WithCloseOnContextDone(true))
	system, err := wasi_snapshot_preview1.NewBuilder(h.runtime).Compile(ctx)
	if err == nil {
		_, err = h.runtime.InstantiateModule(ctx, system, wazero.NewModuleConfig())
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("wasm: %w", err), h.Close())
	}
	h.wasi = system.ExportedFunctions()
	return h, nil
}

// Close stops all running calls, which return taskpacks.ErrClosed, and waits for them. Then it
// frees the compiled code. You can call Close twice.
func (h *Host) Close() error {
	h.mu.Lock()
	already := h.closed
	h.closed = true
	for c := range h.calls {
		c.stop(taskpacks.ErrClosed)
	}
	h.mu.Unlock()
	h.wg.Wait()
	if already {
		return nil
	}
	for _, dir := range h.folders { // safe without mu, because all calls have ended
		h.removeFolder(dir)
	}
	ctx := context.Background()
	return errors.Join(h.runtime.Close(ctx), h.cache.code.Close(ctx))
}

// addCall makes Close wait for c until removeCall.
func (h *Host) addCall(c *call) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return taskpacks.ErrClosed
	}
	h.calls[c] = struct{}{}
	h.wg.Add(1)
	return nil
}

func (h *Host) removeCall(c *call) {
	h.mu.Lock()
	delete(h.calls, c)
	h.mu.Unlock()
	h.wg.Done()
}

// compile returns the machine code of a module, from the cache if possible.
func (h *Host) compile(ctx context.Context, module []byte) (wazero.CompiledModule, error) {
	h.compiling.Lock()
	defer h.compiling.Unlock()
	code, err := h.runtime.CompileModule(ctx, module)
	if err != nil {
		// If the disk is full, the first try fails to store the code there. The second try finds it
		// in memory.
		code, err = h.runtime.CompileModule(ctx, module)
	}
	if err == nil {
		h.cache.recordChecksums()
	}
	return code, err
}

// maxCache limits the compiled code on disk, in bytes. If the cache is larger when the node starts,
// it is emptied. This removes the code of packs that are gone. The rest is compiled again.
const maxCache = 1 << 30

// checksumsFile holds the checksums of the files in a cache, by path.
const checksumsFile = "seals.json"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// cache holds compiled code on disk. wazero runs what it reads there after checking only part of
// it, so a single flipped bit could crash the node. Therefore, cache removes files with a wrong
// checksum before wazero reads them.
type cache struct {
	dir       string // "" keeps the code only in memory
	code      wazero.CompilationCache
	checksums map[string]uint32 // by path in dir
	log       *slog.Logger
}

// openCache opens the cache in dir. If that fails, it logs a warning and keeps the code in memory.
func openCache(dir string, log *slog.Logger) *cache {
	c := &cache{dir: dir, checksums: map[string]uint32{}, log: log}
	if dir != "" {
		err := c.check()
		if err == nil {
			c.code, err = wazero.NewCompilationCacheWithDir(dir)
		}
		if err != nil {
			log.Warn("compiled code is not kept on disk", "dir", dir, "err", err)
			c.dir = ""
		}
	}
	if c.dir == "" {
		c.code = wazero.NewCompilationCache()
	}
	return c
}

// check removes files without a checksum or with a wrong one.
func (c *cache) check() error {
	known := map[string]uint32{}
	text, err := os.ReadFile(filepath.Join(c.dir, checksumsFile))
	if err == nil {
		err = json.Unmarshal(text, &known)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		c.log.Warn("the cache of compiled code is damaged and is emptied", "dir", c.dir, "err", err)
		clear(known)
	}
	size := int64(0)
	err = c.walk(func(path string) error {
		full := filepath.Join(c.dir, path)
		content, err := os.ReadFile(full)
		want, ok := known[path]
		if err != nil || !ok || crc32.Checksum(content, castagnoli) != want {
			return os.RemoveAll(full)
		}
		size += int64(len(content))
		c.checksums[path] = want
		return nil
	})
	if size > maxCache {
		clear(c.checksums)
		return os.RemoveAll(c.dir)
	}
	return err
}

// walk calls visit with the path of each compiled file.
func (c *cache) walk(visit func(path string) error) error {
	err := filepath.WalkDir(c.dir, func(full string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		path, err := filepath.Rel(c.dir, full)
		if err != nil || path == checksumsFile {
			return err
		}
		return visit(path)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// recordChecksums stores the checksums of new files. If it fails, these files are compiled again at
// the next start.
func (c *cache) recordChecksums() {
	if c.dir == "" {
		return
	}
	before := len(c.checksums)
	err := c.walk(func(path string) error {
		if _, ok := c.checksums[path]; ok {
			return nil
		}
		content, err := os.ReadFile(filepath.Join(c.dir, path))
		c.checksums[path] = crc32.Checksum(content, castagnoli)
		return err
	})
	if err == nil && len(c.checksums) > before {
		err = c.write()
	}
	if err != nil {
		c.log.Warn("compiled code is not kept on disk", "dir", c.dir, "err", err)
	}
}

func (c *cache) write() error {
	text, err := json.Marshal(c.checksums)
	if err != nil {
		return err
	}
	full := filepath.Join(c.dir, checksumsFile)
	if err := os.WriteFile(full+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(full+".new", full)
}
