// Package libraries finds the real Python libraries and tools of tests. "make test-deps" installs them, as
// .ci/libraries.lock pins them.
package libraries

import (
	"cmp"
	"os"
	"path/filepath"
)

// cache is read once, because some tests change HOME.
var cache, _ = os.UserCacheDir()

// Folder returns a path in the folder that has all that is installed for tests.
func Folder(names ...string) string {
	return filepath.Join(cache, "pytasks-test", filepath.Join(names...))
}

// Python returns a Python that has the libraries. PYTASKS_TEST_PYTHON chooses another one.
func Python() string {
	return cmp.Or(os.Getenv("PYTASKS_TEST_PYTHON"), Folder("libraries/bin/python3"))
}

// Caller returns the Python for a program that calls a cluster: PYTASKS_TEST_CALLER, or else fallback.
func Caller(fallback string) string { return cmp.Or(os.Getenv("PYTASKS_TEST_CALLER"), fallback) }

// UV returns the path of uv. Its folder has no other program.
func UV() string { return Folder("uv/uv") }

// Program returns a program in the environment poetry or pytorch. "make test-full" installs those.
func Program(environment, name string) string {
	return Folder(environment, "bin", name)
}

// Debian is the system's Python. It has CPython's own tests, and the old releases of some libraries that
// .ci/install lists.
const Debian = "/usr/bin/python3"
