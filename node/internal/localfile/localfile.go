// Package localfile hides how the file systems of Linux, macOS and Windows differ.
package localfile

// ID is the device and the number of a file, which may have several paths: through links, or in upper and lower case.
// The zero value means that there is no such file.
type ID [2]uint64
