package sandbox

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// pathVariables are environment variables that tell programs where to find libraries and
// certificates. Most programs silently skip a path that they cannot read.
var pathVariables = []string{
	"LD_LIBRARY_PATH", "LD_PRELOAD",
	"SSL_CERT_FILE", "SSL_CERT_DIR", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "GIT_SSL_CAINFO", "NODE_EXTRA_CA_CERTS",
	"AWS_CA_BUNDLE", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH",
}

// pathsIn returns the files and folders that the pathVariables in env name, if they exist.
func pathsIn(env []string) (paths []string) {
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		if !slices.Contains(pathVariables, name) {
			continue
		}
		// The whole value is tried, too: a variable for one file may have a colon in it.
		candidates := append(filepath.SplitList(value), value)
		if name == "LD_PRELOAD" {
			candidates = strings.FieldsFunc(value, func(r rune) bool { return r == ':' || r == ' ' })
		}
		for _, path := range candidates {
			if _, err := os.Stat(path); filepath.IsAbs(path) && !os.IsNotExist(err) && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}
