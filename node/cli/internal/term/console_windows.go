package term

import (
	"os"

	"golang.org/x/sys/windows"
)

// enableSequences makes a console understand escape sequences, and reports whether it does. It leaves a keyboard alone.
func enableSequences(console *os.File) bool {
	handle, mode := windows.Handle(console.Fd()), uint32(0)
	if windows.GetConsoleScreenBufferInfo(handle, new(windows.ConsoleScreenBufferInfo)) != nil {
		return true
	}
	const sequences = windows.ENABLE_PROCESSED_OUTPUT | windows.ENABLE_VIRTUAL_TERMINAL_PROCESSING
	return windows.GetConsoleMode(handle, &mode) == nil && windows.SetConsoleMode(handle, mode|sequences) == nil
}
