package rig

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"

	"pytasks/node/test/libraries"
)

const (
	wine       = "/usr/lib/wine/wine64"
	wineServer = "/usr/lib/wine/wineserver64"
)

// WindowsPath is the variable WINEPATH of a laptop, with which its PATH begins.
const WindowsPath = `C:\users\ann\venv\Scripts;C:\users\ann\bin;C:\Python312`

// runtimeLibraries are Microsoft's, which come with Python. NumPy and micromamba crash with those of Wine 8.
var runtimeLibraries = []string{"ucrtbase", "msvcp140", "vcruntime140", "vcruntime140_1"}

var windowsProgram = sync.OnceValues(func() ([]byte, error) { return Build("pytasks", "windows/amd64") })

// wineCommand turns off random addresses, where the system allows that. Debian's Wine reserves no addresses before it
// starts. In about one of 4,000 starts, its heap lies where Windows has a fixed page, and it exits without a word.
var wineCommand = sync.OnceValue(func() []string {
	if exec.Command("setarch", "-R", "true").Run() != nil {
		return []string{wine}
	}
	return []string{"setarch", "-R", wine}
})

func underWine(ctx context.Context, name string, args ...string) *exec.Cmd {
	line := slices.Concat(wineCommand(), []string{name}, args)
	return exec.CommandContext(ctx, line[0], line[1:]...)
}

// copyPrefix copies a prefix of Wine from $1 to $2. Laptops share the system's files, which are 700 MB.
const copyPrefix = `
	mkdir -p "$2/drive_c"
	cd "$1"
	cp -a *.reg .update-timestamp dosdevices "$2"
	cp -a drive_c/users drive_c/Program* "$2/drive_c"
	ln -s "$1/drive_c/windows" "$2/drive_c"
	cp -al drive_c/Python312 "$2/drive_c" 2>/dev/null || cp -a drive_c/Python312 "$2/drive_c"
	mkdir "$2/drive_c/users/ann/bin"`

func (l *Laptop) setUpWindows(packages []string) {
	l.prefix = l.T.TempDir()
	l.Home = filepath.Join(l.prefix, "drive_c/users/ann")
	l.host("sh", "-ec", copyPrefix, "copy", libraries.Folder("windows", "prefix"), l.prefix)
	// Wine sets APPDATA, USERPROFILE and the like.
	l.Env = append(l.Env, "WINEPREFIX="+l.prefix, "WINEDEBUG=-all", `VIRTUAL_ENV=C:\users\ann\venv`,
		"WINEPATH="+WindowsPath,
		"WINEDLLOVERRIDES=mscoree,mshtml,winemenubuilder.exe,winedbg.exe=;"+strings.Join(runtimeLibraries, ",")+"=n,b")
	for _, name := range runtimeLibraries {
		l.must(os.Link(filepath.Join(l.prefix, "drive_c/Python312", name+".dll"), filepath.Join(l.Home, "bin", name+".dll")))
	}
	if len(packages) == 0 {
		return
	}
	l.install(packages, "--python", libraries.Folder("mac"), "--python-platform", "x86_64-pc-windows-msvc",
		"--target", l.SitePackages())
	// The commands of these packages were made for Linux.
	l.must(os.RemoveAll(filepath.Join(l.SitePackages(), "bin")))
	records, _ := filepath.Glob(filepath.Join(l.SitePackages(), "*.dist-info/RECORD"))
	for _, file := range records {
		text, err := os.ReadFile(file)
		l.must(err)
		l.must(os.WriteFile(file, regexp.MustCompile(`(?m)^bin/.*\n`).ReplaceAll(text, nil), 0o644))
	}
}

// boot starts the laptop's own server of Wine, and its services. If a command started them, they would keep its
// output open. The context ends with the server, because programs of Wine wait forever for one that has crashed.
func (l *Laptop) boot() context.Context {
	l.T.Helper()
	running, stop := context.WithCancelCause(l.T.Context())
	output, stderr, err := os.Pipe()
	l.must(err)
	defer stderr.Close()
	go func() { // ends with the server
		text, _ := io.ReadAll(output)
		output.Close()
		stop(fmt.Errorf("the server of Wine has ended, and said %q", text))
	}()
	l.T.Cleanup(func() {
		if cause := context.Cause(running); cause != context.Canceled {
			l.T.Log(cause)
		}
		for _, flag := range []string{"--kill", "--wait"} {
			cmd := exec.Command(wineServer, flag)
			cmd.Env = []string{"WINEPREFIX=" + l.prefix}
			_ = cmd.Run() // it fails if the server has ended
		}
	})
	// If the test is killed, the server ends after five idle minutes.
	server := l.prepared(exec.Command(wineServer, "-p300"))
	server.Stderr = stderr
	l.must(server.Run())
	l.must(l.prepared(underWine(running, "cmd", "/c", "exit")).Run())
	return running
}

// HasCrashed reports whether the server of Wine has died, and has taken the last command with it. That of Wine 8 can
// use a socket that another thread has closed. The next command starts a new server.
func (l *Laptop) HasCrashed() bool {
	l.booting.Lock()
	defer l.booting.Unlock()
	return l.server != nil && l.server.Err() != nil
}

// wineContext returns the context of a running server of Wine.
func (l *Laptop) wineContext() context.Context {
	l.T.Helper()
	l.booting.Lock()
	defer l.booting.Unlock()
	if l.server == nil || l.server.Err() != nil && l.T.Context().Err() == nil {
		l.server = l.boot()
	}
	return l.server
}
