// Package cmdline turns the words after `pytasks exec` into shell commands, as GNU parallel does.
//
// Split separates the command from its input sources. A Template puts the arguments into the command, so
// that the shell reads them as text. Scan finds the words of a finished command that may name files, and its Needs:
// the variables, files and scripts that it uses. ScanScript finds those of a script.
//
// Nothing here calls the cluster. Start reading at Template.
package cmdline
