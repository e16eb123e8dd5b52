package commands

import (
	"os"
	"strings"

	"golang.org/x/sys/windows"
)

// terminalDevice can be opened only if the process has a console.
const terminalDevice = "CONIN$"

// thenCommand separates two commands in advice. cmd.exe and PowerShell have no separator in common.
const thenCommand = "\nThen run: "

// notifyResize does nothing, because Windows has no such signal. The next refresh uses the new size.
func notifyResize(chan<- os.Signal) {}

// syncDir does nothing, because Windows cannot sync a folder.
func syncDir(string) error { return nil }

// openInBrowser opens a URL as a click does. No shell sees it, so & stays text. Windows pastes it into the command line
// of the browser, where a quote or a space would end it.
func openInBrowser(_, link string) error {
	text, err := windows.UTF16PtrFromString(strings.NewReplacer(`"`, "%22", " ", "%20").Replace(link))
	if err != nil {
		return err
	}
	return windows.ShellExecute(0, nil, text, nil, nil, windows.SW_SHOWNORMAL)
}
