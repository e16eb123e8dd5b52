// Package blob stores large files outside the log. A blob is a file named by its SHA-256. It is on
// the disks of a majority before the log refers to it, and nodes that lack it fetch it from each
// other. The package does not know what a blob contains or what refers to it: its callers decide
// which blobs are needed, and those that nothing has needed for long are removed.
//
// An ephemeral blob has one copy, and a name that costs no hash: see ephemeral.go.
//
// Start reading at Store, which is one node's disk. Replicator copies blobs between nodes. Nodes that want
// the same bytes pass them on to each other: see lines.go, route.go and invited.go, which also serve folders.
package blob
