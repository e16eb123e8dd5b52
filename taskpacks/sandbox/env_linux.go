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
		candidates := filepath.SplitList(value)
		if _, err := os.Stat(value); err == nil {
			candidates = []string{value} // the name of a file may have a colon
		} else if name == "LD_PRELOAD" {
			candidates = strings.FieldsFunc(value, func(r rune) bool { return r == ':' || r == ' ' })
		}
		for _, path := range candidates {
			_, err := os.Stat(path)
			if filepath.IsAbs(path) && (err == nil || os.IsPermission(err)) && !slices.Contains(paths, path) {
				paths = append(paths, path)
			}
		}
	}
	return paths
}
