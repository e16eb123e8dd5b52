package python

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestInstallError checks that the errors of installers are short and say what to do.
func TestInstallError(t *testing.T) {
	for name, tt := range map[string]struct{ output, cause, hint string }{
		"pip offline": {
			"WARNING: Retrying (Retry(total=4)) after connection broken by 'NewConnectionError(...)': /simple/numpy/\n" +
				"ERROR: Could not find a version that satisfies the requirement numpy==99 (from versions: none)\n" +
				"ERROR: No matching distribution found for numpy==99\n",
			"No matching distribution found for numpy==99.\nThis node cannot reach the package index.", "wheels of the pack",
		},
		"pip login": {
			"WARNING: 401 Error, Credentials not correct for https://index/simple/x/\nERROR: No matching distribution found for x\n",
			"No matching distribution found for x.\nThe package index wants a login.", "~/.netrc",
		},
		"uv version": {
			"  × No solution found when resolving dependencies:\n  ╰─▶ Because there is no version of numpy==99 and you require\n" +
				"      numpy==99, we can conclude that your requirements are unsatisfiable.\n",
			"Because there is no version of numpy==99 and you require numpy==99, we can conclude that your requirements are unsatisfiable.\n", "",
		},
		"uv login": {
			"error: Failed to fetch: `https://index/simple/x/`\n  Caused by: HTTP status client error (401 Unauthorized) for url\n",
			"Failed to fetch: `https://index/simple/x/`.\nThe package index wants a login.", "UV_DEFAULT_INDEX",
		},
		"pip without a word about the login": {
			"ERROR: Could not find a version that satisfies the requirement x (from versions: none)\n" +
				"ERROR: No matching distribution found for x\n",
			"No matching distribution found for x.\n", "whether the package index wants a login",
		},
		"pip certificate": {"ERROR: SSLError: [SSL: CERTIFICATE_VERIFY_FAILED]\n", "SSLError", "PIP_CERT"},
		"pip file":        {"ERROR: [Errno 13] Permission denied: '/srv/wheels'\n", "[Errno 13]", "--task-read"},
		"pip rename":      {"error: [Errno 18] Invalid cross-device link\n", "[Errno 18]", "Linux 5.19"},
		"pip noexec":      {"ImportError: a.so: failed to map segment from shared object\n", "ImportError", "noexec"},
		"build":           {"  gcc: not found\nmore\n\n", "more.\n", ""},
	} {
		file := filepath.Join(t.TempDir(), "env.log")
		b := builder{recipe: &recipe{required: requirementsFile}, path: strings.TrimSuffix(file, logSuffix)}
		if strings.HasPrefix(name, "uv ") {
			b.uv = "uv"
		}
		err := b.installError([]string{"pip", "install"}, errors.New("exit status 1"), []byte(tt.output))
		if got := err.Error(); !strings.HasPrefix(got, "install requirements.txt: "+tt.cause) || !strings.Contains(got, tt.hint) ||
			!strings.HasSuffix(got, "\nThe whole output is in "+file+": exit status 1") || strings.Count(got, "\n") > 2 {
			t.Errorf("%s: %s", name, got)
		}
		if text, err := os.ReadFile(file); err != nil || !strings.Contains(string(text), tt.output) {
			t.Errorf("%s: the file has %q, %v", name, text, err)
		}
	}
}

func TestImportErrorHints(t *testing.T) {
	for _, tt := range []struct{ class, message, hint string }{
		{"ImportError", "/data/envs/x/a.so: failed to map segment from shared object", `"noexec"`},
		{"ImportError", "libcuda.so.1: cannot open shared object file: No such file or directory", "--task-env LD_LIBRARY_PATH"},
		{"RuntimeError", "No CUDA GPUs are available", "only inside a task with gpu=1"},
		{"PermissionError", "[Errno 13] Permission denied: '/dev/nvidia0'", "only inside a task with gpu=1"},
	} {
		if got := (&ImportError{Type: tt.class, Message: tt.message}).Error(); !strings.Contains(got, tt.hint) {
			t.Errorf("got %q, want %q in it", got, tt.hint)
		}
	}
}
