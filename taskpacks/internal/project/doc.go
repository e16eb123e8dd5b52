// Package project turns an ordinary Python project into the archive of an application.
//
// IsApplication has the rule for which folders are applications. Pack chooses the files (files.go), reads the options
// (options.go), finds the modules (layout.go) and the dependencies (dependencies.go), checks where these come from
// (sources.go), names what tasks will see differently (differences.go), and adds what it has found to the
// archive as taskpacks.ApplicationDir. It runs none of the project's code.
//
// The command line packs the user's folder. A node packs what it has unpacked from other archives, so this package
// reads no file outside the project unless Options.Local is set.
package project
