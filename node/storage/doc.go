// Package storage keeps what is too large for the log, and watches the free disk space.
//
// Arguments and results above MaxInline bytes, and the archives of packs, are blobs: files next to
// the log. Blobs copies them to a majority of the voters before the log refers to them, unless they
// are ephemeral. Queue is a task queue that stores large arguments and results that way. Durable
// is how voters complete the blobs and every other store that the log refers to. Disk gives space to
// all stores of the node, and reports when the disk is nearly full.
package storage
