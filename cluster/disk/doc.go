// Package disk detects failures of a disk that bbolt and the operating system do not report: damaged
// pages in a bbolt file, and calls that hang (see [Watchdog]). It also syncs files.
//
// bbolt trusts the disk. A damaged page or a truncated file can crash the process or keep it busy
// forever, at any time and even on a goroutine of bbolt. Or bbolt does not find a record, or silently
// reverts the last write. So call [CheckBolt] before bbolt opens a file. bbolt has no checksums for
// records, so their content is up to the caller.
package disk
