package python

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"pytasks/taskpacks"
)

// This file describes this machine to callers on other platforms, and takes the taskpacks.Build that they have fetched
// for it. The client's _environment/fetch is the other side.

const (
	// Platform is that of this node, as a taskpacks.Environment names it.
	Platform = runtime.GOOS + "/" + runtime.GOARCH
	// activationTimeout limits conda's scripts of activation, as on the caller's machine.
	activationTimeout = time.Minute
	// activation prints the variables before and after some scripts, with an empty entry between them.
	activation = `show() { for name in $(compgen -e); do printf '%s=%s\0' "$name" "${!name}"; done; }
show; printf '\0'; for file; do . "$file"; done >&2; show`
)

var versionedPython = regexp.MustCompile(`/python(3\.\d+)$`)

// Libc returns the version of this machine's glibc, such as "2.36", or "musl", or "" if it does not know.
func Libc() string {
	out, _ := exec.Command("/usr/bin/getconf", "GNU_LIBC_VERSION").Output()
	if version, ok := strings.CutPrefix(strings.TrimSpace(string(out)), "glibc "); ok {
		return version
	}
	if loaders, _ := fs.Glob(os.DirFS("/lib"), "ld-musl-*"); len(loaders) > 0 {
		return "musl"
	}
	return ""
}

// Minors returns the versions of the Pythons that a node finds, such as "3.12". program is its default one. It goes by
// the names of the files, because starting each would delay the node.
func Minors(program string) (minors []string) {
	program, _ = exec.LookPath(cmp.Or(program, "python3"))
	program, _ = filepath.EvalSymlinks(program)
	for _, path := range append(installedPythons("3.*"), program) {
		if found := versionedPython.FindStringSubmatch(path); found != nil && numberOf(found[1]) >= oldestMinor && exists(path) {
			minors = append(minors, found[1])
		}
	}
	slices.SortFunc(minors, func(a, b string) int { return numberOf(a) - numberOf(b) })
	return slices.Compact(minors)
}

// numberOf returns 36 for "2.36", and 0 for "musl".
func numberOf(version string) int {
	_, minor, _ := strings.Cut(version, ".")
	number, _ := strconv.Atoi(minor)
	return number
}

func hasPython(b taskpacks.Build) bool {
	return slices.ContainsFunc(b.Parts, func(p taskpacks.Part) bool { return p.Kind == taskpacks.PartPython })
}

// takeBuild chooses the build that suits this node best, and puts its parts in the place of the caller's.
func (s *shipment) takeBuild(ctx context.Context) {
	if len(s.Builds) == 0 || !s.isForeign() {
		return
	}
	libc, best := Libc(), 0
	for _, b := range s.Builds {
		if b.Platform != Platform || (b.Libc == "musl") != (libc == "musl") || libc != "" && numberOf(b.Libc) > numberOf(libc) {
			continue
		}
		rank := 1 + numberOf(b.Libc)
		if _, ok := s.o.findOther(ctx, minorOf(b.Python), func(interpreter) bool { return true }); ok || hasPython(b) {
			rank += 1000
			if minorOf(b.Python) == minorOf(s.Python.Version) {
				rank += 1000
			}
		}
		if rank > best {
			s.build, best = b, rank
		}
	}
	if best == 0 {
		return
	}
	e, b := *s.sent, s.build
	e.Python.Platform, e.Python.Version, e.Python.ABI = b.Platform, b.Python, b.ABI
	e.Python.Executable, e.BasePrefixes = "bin/python"+minorOf(b.Python), nil
	e.Parts = append(slices.DeleteFunc(slices.Clone(e.Parts), func(p taskpacks.Part) bool {
		return p.Kind == taskpacks.PartPython || p.Kind == taskpacks.PartPackage && slices.Contains(b.Replaces, p.Name)
	}), b.Parts...)
	if e.Conda = b.Conda; b.Conda {
		e.Variables = b.Variables
	}
	s.Environment = &e
}

// isForeign reports whether the caller has another platform.
func (s *shipment) isForeign() bool { return s.sent.Python.Platform != Platform }

// isFetched reports whether the caller has fetched a part for this node.
func (s *shipment) isFetched(p *taskpacks.Part) bool {
	return slices.ContainsFunc(s.build.Parts, func(other taskpacks.Part) bool { return other.SHA256 == p.SHA256 })
}

// lacksConda reports whether wheels stand in for the caller's conda environment.
func (s *shipment) lacksConda() bool { return s.sent.Conda && s.isForeign() && !s.build.Conda }

// whyLacking says why the caller has not fetched something for this node, in parentheses after a space, or returns "".
func (s *shipment) whyLacking(name string) string {
	if why := s.build.Lacking[name]; why != "" {
		return fmt.Sprintf(" (%.300s)", why)
	}
	if len(s.sent.Builds) > 0 && s.build.Platform == "" {
		return " (your machine has fetched nothing for such a node; if it has joined since, send your code again)"
	}
	return ""
}

// runActivation sets s.activated. The scripts of a conda environment that the caller has fetched can only run here.
func (s *shipment) runActivation(ctx context.Context, env string) error {
	if !s.build.Conda || !s.isConda() {
		return nil
	}
	s.activated = map[string]string{"CONDA_PREFIX": env}
	scripts, _ := fs.Glob(os.DirFS(env), "etc/conda/activate.d/*.sh")
	if len(scripts) == 0 {
		return nil
	}
	for i, name := range scripts {
		scripts[i] = filepath.Join(env, name)
	}
	ctx, cancel := context.WithTimeout(ctx, activationTimeout)
	defer cancel()
	program := activate(s.o.Host, s.base, environment{path: env}, s)
	program.Argv, program.Stdout = append([]string{"/bin/bash", "--norc", "-c", activation, "bash"}, scripts...), true
	out, err := s.o.Host.RunOnce(ctx, program, nil)
	before, after, _ := bytes.Cut(out.Stdout, []byte{0, 0})
	if err != nil || len(after) == 0 {
		return fmt.Errorf("activate your conda environment with /bin/bash: %s", cmp.Or(string(end(out.Stderr)), fmt.Sprint(err)))
	}
	known := strings.Split(string(before), "\x00")
	for text := range strings.SplitSeq(string(after), "\x00") {
		if name, value, ok := strings.Cut(text, "="); ok && !slices.Contains(known, text) && !nodeVariable.MatchString(name) {
			s.activated[name] = value
		}
	}
	return nil
}
