package up

import (
	"cmp"
	"debug/buildinfo"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"

	"pytasks/node/internal/up/protocol"
)

// buildTag begins the tag that deploy/python gives all programs of one build. The rest stands for the version and for
// main.go, which lists the packs.
const buildTag = "build_"

// binary is a pytasks program.
type binary struct {
	data    []byte
	digest  string
	file    string
	version string // that it must have; "" for any
}

// binaries finds the program for a platform such as linux_arm64. It is safe for concurrent use.
type binaries struct {
	self, version string            // the file and the version of this program
	chosen        map[string]string // the files of --binary by platform; if there are any, no others are used
	loaders       sync.Map          // func() (*binary, error) by platform
}

func newBinaries(files []string, version string) (*binaries, error) {
	b := &binaries{version: version, chosen: map[string]string{}}
	b.self, _ = os.Executable() // reading it fails then
	for _, file := range files {
		info, err := buildinfo.ReadFile(file)
		if err != nil {
			return nil, fmt.Errorf("--binary needs a pytasks program, not an archive or a package: %w", err)
		}
		platform, _ := describe(info)
		b.chosen[platform] = file
	}
	return b, nil
}

// get reads a program when the first host needs it.
func (b *binaries) get(platform string) (*binary, error) {
	load, _ := b.loaders.LoadOrStore(platform, sync.OnceValues(func() (*binary, error) {
		program, err := b.find(platform)
		if err == nil {
			program.data, err = os.ReadFile(program.file)
			program.digest = protocol.Digest(program.data)
		}
		return program, err
	}))
	return load.(func() (*binary, error))()
}

func (b *binaries) find(platform string) (*binary, error) {
	system, machine, _ := strings.Cut(platform, "_")
	missing := func(cause string) error {
		return fmt.Errorf("it needs the program for %s, %s. Pass one with --binary, once for each platform: build it with "+
			"`CGO_ENABLED=0 GOOS=%s GOARCH=%s go build`, or take it from a release if you have no Go packs of your own",
			platform, cause, system, machine)
	}
	switch {
	case b.chosen[platform] != "":
		return &binary{file: b.chosen[platform]}, nil
	case system != "linux" && system != "darwin":
		return nil, fmt.Errorf("it runs %s, but nodes need Linux or macOS", system)
	case len(b.chosen) > 0:
		return nil, missing("which no --binary is for")
	case system == runtime.GOOS && machine == runtime.GOARCH:
		return &binary{file: b.self}, nil
	case platform != "linux_amd64" && platform != "linux_arm64":
		return nil, missing("which does not come with this one")
	}
	self, _ := filepath.EvalSymlinks(b.self) // pipx and uv put links on the PATH
	file := filepath.Join(filepath.Dir(cmp.Or(self, b.self)), "pytasks-linux-"+machine)
	info, err := buildinfo.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, missing("which wheels and archives have, but there is no " + file)
	} else if err != nil {
		return nil, missing("but " + err.Error())
	}
	own, _ := debug.ReadBuildInfo()
	_, want := describe(own)
	if its, build := describe(info); its != platform || build != want {
		return nil, missing("but " + file + " is from another build, with other packs or another version")
	}
	return &binary{file: file, version: b.version}, nil
}

// describe returns the platform of a program, and a text that is the same for all programs of one build.
func describe(info *debug.BuildInfo) (platform, build string) {
	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}
	_, tag, _ := strings.Cut(settings["-tags"], buildTag)
	return settings["GOOS"] + "_" + settings["GOARCH"], info.Path + " " + tag
}

// platformOf translates the output of uname -s and uname -m to the names in release files, such as linux_arm64.
func platformOf(system, machine string) string {
	names := map[string]string{"x86_64": "amd64", "aarch64": "arm64"}
	return strings.ToLower(system) + "_" + cmp.Or(names[machine], machine)
}
