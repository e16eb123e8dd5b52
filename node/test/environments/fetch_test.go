package environments

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"fmt"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// elsewhere makes the program of laptop.call say that it has another platform than the nodes.
const elsewhere = "MACHINE=riscv64 "

// debianPip is a module that starts the system's pip. Without it, the client runs pip from a wheel, which has no
// bytecode and takes seconds.
const debianPip = "import os, sys; os.execl('" + python + "', '" + python + "', '-I', '-m', 'pip', *sys.argv[1:])"

// withIndex gives the laptop pip, uv, no conda, and one index in pip's settings. "" means none.
func (l *laptop) withIndex(url string) *laptop {
	settings := "[global]\nindex-url = " + url
	if url == "" {
		settings = "[global]\nno-index = true"
	}
	l.write(l.home, files{"pip.conf": settings})
	l.write(l.site, files{"pip.py": debianPip})
	l.env = append(l.env, "PIP_CONFIG_FILE="+l.home+"/pip.conf", "PIP_INDEX_URL=", "PIP_FIND_LINKS=", "PIP_NO_INDEX=",
		"UV_CACHE_DIR="+l.home+"/uv", "UV_PYTHON_DOWNLOADS=never", "UV_HTTP_RETRIES=0", "CONDA_EXE=", "MAMBA_EXE=",
		"PATH="+strings.Join([]string{l.home + "/venv/bin", filepath.Dir(libraries.UV()), "/usr/bin", "/bin"}, ":"))
	return l
}

func serve(t *testing.T) (*index, *httptest.Server) {
	x := &index{wheels: files{}}
	server := httptest.NewServer(x)
	t.Cleanup(server.Close)
	return x, server
}

// sharedCode is long enough to prove that a wheel is the laptop's package.
var sharedCode = "x = open(__path__[0] + '/built').read() " + strings.Repeat("#", 300)

// installCompiled installs version 2.0 of a package that nodes cannot use.
func (l *laptop) installCompiled(name string, more files) {
	more[name+"/__init__.py"], more[name+"/built"], more["@WHEEL"] = sharedCode, "for-the-laptop", native
	l.install(name, "2.0", more)
}

// forNodes returns a wheel whose variable x is "for nodes VERSION".
func forNodes(t *testing.T, name, version, metadata string) (file, content string) {
	return wheel(t, name, version, files{name + "/__init__.py": sharedCode, name + "/built": "for nodes " + version, "@METADATA": metadata})
}

func TestLaptopFetchesWheels(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	node := startAlone(t, []string{"PIP_NO_INDEX=1", "PIP_FIND_LINKS="}, "--python", python)
	const onLinux = "Requires-Dist: %s; sys_platform == 'linux'\n"

	t.Run("with all that only the nodes require", func(t *testing.T) {
		public, server := serve(t)
		l := newLaptop(t, python, node).withIndex(server.URL)
		l.installCompiled("fast", files{})
		l.installCompiled("maconly", files{})
		l.install("known", "1", files{"known.py": ""})
		const requires = "Provides-Extra: std\nProvides-Extra: dev\n" +
			"Requires-Dist: loop; sys_platform != 'win32' and extra == 'std'\nRequires-Dist: lint; os_name == 'posix' and extra == 'dev'\n"
		l.install("pure", "1", files{"pure/__init__.py": sharedCode, "pure/built": "", "@METADATA": requires})
		l.install("app", "1", files{"app.py": "", "@METADATA": "Requires-Dist: pure[std]\n"})
		public.add(forNodes(t, "pure", "1", requires))
		public.add(forNodes(t, "loop", "1", ""))
		_, content := forNodes(t, "maconly", "2.0", "")
		public.add("maconly-2.0-py3-none-macosx_14_0_arm64.whl", content)
		public.add(forNodes(t, "fast", "2.0", "Requires-Dist: helper\nRequires-Dist: mac; os_name == 'x'\n"))
		public.add(forNodes(t, "fast", "3.0", ""))
		public.add(forNodes(t, "helper", "1", "Requires-Dist: deep\nRequires-Dist: known\n"))
		public.add(forNodes(t, "helper", "2", "Requires-Dist: known>1\n"))
		public.add(wheel(t, "deep", "1", files{"deep.py": "main = lambda: print('deep')", "@entry_points.txt": "[console_scripts]\ndeep = deep:main"}))
		run := elsewhere + l.call(`import fast; return fast.x, __import__("helper").x, __import__("loop").x, os.popen("deep").read()`, local)
		const want = `('for nodes 2.0', 'for nodes 1', 'for nodes 1', 'deep\n')`
		l.prints(run, want, "your index has no wheel of your maconly for linux/")
		checkNotStored(t, node, "for-the-laptop")
		for _, name := range []string{"known", "mac", "lint", "app"} {
			if public.wasAsked(name) {
				t.Errorf("the index was asked for %s", name)
			}
		}
		server.Close()
		checkSilent(t, l.prints(run, want))
	})
	t.Run("no build", func(t *testing.T) {
		public, server := serve(t)
		l := newLaptop(t, python, node).withIndex(server.URL)
		l.installCompiled("sourceonly", files{})
		file, content := forNodes(t, "sourceonly", "2.0", "")
		public.add(strings.Replace(file, "any", "win_amd64", 1), content)
		l.fails(elsewhere+l.call("import sourceonly; return sourceonly.x", local), "cannot fetch sourceonly 2.0 for linux/",
			"your package sourceonly 2.0 cannot run here", "your package index has no wheel of it", "folder wheels")
		l.write(l.home, files{"wheels/" + file: content})
		l.prints(elsewhere+"python call.py", "for nodes 2.0")
	})
	t.Run("private", func(t *testing.T) {
		public, server := serve(t)
		l := newLaptop(t, python, node).withIndex(server.URL)
		l.installCompiled("secret", files{"@direct_url.json": `{"url": "file:///secret"}`})
		l.install("closed", "1", files{"closed/__init__.py": sharedCode, "closed/built": "", "@METADATA": fmt.Sprintf(onLinux, "hidden")})
		for _, name := range []string{"secret", "hidden"} {
			public.add(forNodes(t, name, "2.0", ""))
		}
		run := elsewhere + l.call("import secret, closed; return secret.x", local)
		l.fails(run, "your package secret 2.0", "it is private")
		file, content := forNodes(t, "secret", "2.0", "")
		l.write(l.home, files{"wheels/" + file: content})
		l.prints(run, "for nodes 2.0", "could not install hidden")
		file, content = forNodes(t, "hidden", "1", "")
		l.write(l.home, files{"wheels/" + file: content})
		l.prints(elsewhere+l.call("import closed, hidden; return hidden.x", local), "for nodes 1")
		if public.wasAsked("secret") || public.wasAsked("hidden") {
			t.Errorf("the index was asked for a private name: %v", public.asked)
		}
	})
	t.Run("somebody else's package", func(t *testing.T) {
		public, server := serve(t)
		inhouse, second := serve(t)
		l := newLaptop(t, python, node).withIndex(server.URL)
		l.installCompiled("inhouse", files{})
		public.add(wheel(t, "inhouse", "2.0", files{"inhouse/__init__.py": "x = 'planted-there'"}))
		l.fails(elsewhere+l.call("import inhouse; return inhouse.x", local), "your package inhouse 2.0", "somebody else's package")
		checkNotStored(t, node, "planted-there")
		inhouse.add(forNodes(t, "inhouse", "2.0", ""))
		l.prints("PIP_EXTRA_INDEX_URL="+second.URL+" "+elsewhere+"python call.py", "for nodes 2.0")
	})
	t.Run("wrong hash", func(t *testing.T) {
		public, server := serve(t)
		l := newLaptop(t, python, node).withIndex(server.URL)
		l.installCompiled("forged", files{})
		public.add(forNodes(t, "forged", "2.0", ""))
		public.forged = "forged-2.0-py3-none-any.whl"
		l.fails(elsewhere+l.call("import forged", local), "is not the file that your index lists", "forged==2.0")
	})
	t.Run("the settings of uv, and uv itself from pip", func(t *testing.T) {
		public, server := serve(t)
		l := newLaptop(t, python, node).withIndex("")
		must(t, os.Remove(l.site+"/pip.py")) // an environment that uv has made has no pip
		l.installCompiled("byuv", files{"@INSTALLER": "uv"})
		public.add(forNodes(t, "byuv", "2.0", ""))
		file, content := wheel(t, "uv", "0.13.0", files{"uv-0.13.0.data/scripts/uv": "#!/bin/sh\nexec " + libraries.UV() + ` "$@"`})
		l.write(l.home, files{"uv.toml": fmt.Sprintf("[[index]]\nurl = %q\ndefault = true", server.URL)})
		run := "PATH=$PWD/venv/bin:/usr/bin PIP_FIND_LINKS=tools " + elsewhere + l.call("import byuv; return byuv.x", local)
		l.fails(run, "your machine has no uv", "install uv there")
		l.write(l.home, files{"tools/" + file: content})
		l.prints(run, "for nodes 2.0")
	})
}

// uv downloads from a list of the test. The archive has Debian's Python in the layout of python-build-standalone.
func TestLaptopFetchesPython(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	node := startAlone(t, withoutPython(t))
	mirror, server := serve(t)
	l := newLaptop(t, python, node).withIndex("")
	version, _ := l.sh(true, `python -c 'import sys; print(*sys.version_info[:3])'`)
	var minor, patch int
	_, err := fmt.Sscanf(version, "3 %d %d", &minor, &patch)
	must(t, err)
	archive := standalone(t, fmt.Sprint("python3.", minor))
	mirror.add("python.tar.gz", archive)
	machine := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]
	list := func(content string) files {
		return files{"pythons.json": fmt.Sprintf(`{"cpython-3.%d.%d-linux-%s-gnu": {"name": "cpython", "os": "linux", "libc": "gnu",
			"arch": {"family": %[3]q}, "major": 3, "minor": %[1]d, "patch": %[2]d, "url": "%[4]s/python.tar.gz", "sha256": "%[5]x"}}`,
			minor, patch, machine, server.URL, sha256.Sum256([]byte(content)))}
	}
	l.env = append(l.env, "UV_PYTHON_DOWNLOADS=manual", "UV_PYTHON_DOWNLOADS_JSON_URL="+l.home+"/pythons.json")
	l.install("mine", "1", files{"mine.py": "x = 7"})
	run := elsewhere + l.call(`import mine, ssl; return mine.x, "/shipped/" in ssl.__file__`, local)
	l.write(l.home, list("another"))
	l.fails(run, "cannot fetch Python 3.", "Hash mismatch")
	l.write(l.home, list(archive))
	l.prints(run, "(7, True)", "python (")
	server.Close()
	checkSilent(t, l.prints(run, "(7, True)"))
}

// standalone returns a .tar.gz with a Python of /usr, such as python3.11.
func standalone(t *testing.T, name string) string {
	var out bytes.Buffer
	packed, _ := gzip.NewWriterLevel(&out, gzip.NoCompression)
	archive := tar.NewWriter(packed)
	add := func(path string, entry os.DirEntry, err error) error {
		if err == nil && (entry.Name() == "test" || entry.Name() == "__pycache__" || strings.HasPrefix(entry.Name(), "config-")) {
			return filepath.SkipDir
		}
		if content, err := os.ReadFile(path); err == nil && entry.Name() != "EXTERNALLY-MANAGED" {
			must(t, archive.WriteHeader(&tar.Header{Name: "python" + path[len("/usr"):], Size: int64(len(content)), Mode: 0o755}))
			_, _ = archive.Write(content)
		}
		return err
	}
	must(t, filepath.WalkDir("/usr/bin/"+name, add))
	must(t, filepath.WalkDir("/usr/lib/"+name, add))
	must(t, archive.WriteHeader(&tar.Header{Name: "python/bin/python3", Typeflag: tar.TypeSymlink, Linkname: name}))
	must(t, archive.Close())
	must(t, packed.Close())
	return out.String()
}
