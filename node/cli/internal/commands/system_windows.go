package commands

import (
	"io/fs"
	"os"

	"golang.org/x/sys/windows"
)

// terminalDevice can be opened only if the process has a console.
const terminalDevice = "CONIN$"

// umask returns the usual one of Linux, because Windows has none.
func umask() fs.FileMode { return 0o022 }

// notifyResize does nothing, because Windows has no such signal. The next refresh uses the new size.
func notifyResize(chan<- os.Signal) {}

// syncDir does nothing, because Windows cannot sync a folder.
func syncDir(string) error { return nil }

// openInBrowser opens a file or a URL as a double click does. No command line is parsed, so & and commas stay text.
func openInBrowser(_, target string) error {
	text, err := windows.UTF16PtrFromString(target)
	if err != nil {
		return err
	}
	return windows.ShellExecute(0, nil, text, nil, nil, windows.SW_SHOWNORMAL)
}
