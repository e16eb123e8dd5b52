package remembered

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/windows"
)

const settingsVariable = "APPDATA"

// settingsDir returns the folder for the settings of this user's programs, or "".
func settingsDir(getenv func(string) string) string {
	dir := getenv(settingsVariable)
	if dir == "" && os.Getenv(settingsVariable) == "" { // otherwise the caller hides it on purpose
		dir, _ = windows.KnownFolderPath(windows.FOLDERID_RoamingAppData, 0)
	}
	return dir
}

// whenFree repeats f for up to two seconds while another program uses its file. Windows neither replaces a file that
// is open, nor opens one that is being replaced.
func whenFree(f func() error) error {
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		err := f()
		isBusy := errors.Is(err, windows.ERROR_SHARING_VIOLATION) || errors.Is(err, windows.ERROR_ACCESS_DENIED)
		if !isBusy || time.Since(began) > 2*time.Second {
			return err
		}
	}
}

// runningDev returns "", because no node runs on Windows.
func runningDev(string) string { return "" }
