package problem

import (
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pytasks/httpapi/wire"
)

// declaredCode matches the three ways in which fsm and cluster give an error a code.
var declaredCode = regexp.MustCompile(`(?:&Error\{|NewError\(|Code\(\) string\s+\{\s+return)\s*"(\w+)"`)

type coded string

func (c coded) Error() string { return string(c) }
func (c coded) Code() string  { return string(c) }

// TestEveryCodeHasAStatus reads the source, so that it also finds a new error that no handler expects.
func TestEveryCodeHasAStatus(t *testing.T) {
	files := map[string]string{} // by code
	for _, root := range []string{"../../../fsm", "../../../cluster"} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			source, err := os.ReadFile(path)
			for _, match := range declaredCode.FindAllSubmatch(source, -1) {
				files[string(match[1])] = path
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, code := range []string{"misfit", "not_leader", "blob_not_here"} {
		if files[code] == "" {
			t.Errorf("the search has missed the code %s", code)
		}
	}
	delete(files, wire.CodeInternal)
	for code, file := range files {
		answer, known := wire.LookupError(ForCallers(CodeOf(fmt.Errorf("wrapped: %w", coded(code)))))
		if !known || answer.Status == http.StatusInternalServerError {
			t.Errorf("the code %s of %s would be a 500; add it to codeAliases or wire.ErrorCodes", code, file)
		}
	}
}
