package textfile

import (
	"errors"
	"fmt"
	"os"
)

// ErrLimit marks the errors about a file that is too large or too complex to read. Callers that skip a file with
// other mistakes must not skip this one, because it may be valid.
var ErrLimit = errors.New("which is the limit")

// Limitf returns an error that wraps ErrLimit. The text says what the file has more of than is allowed.
func Limitf(format string, args ...any) error {
	return fmt.Errorf("%s, %w", fmt.Sprintf(format, args...), ErrLimit)
}

// ReadAtMost returns the bytes of a file, unless it has more than limit, which is a multiple of 1 MiB.
func ReadAtMost(path string, limit int64) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && info.Size() > limit {
		return nil, Limitf("%s has more than %d MiB", info.Name(), limit>>20)
	}
	return os.ReadFile(path)
}
