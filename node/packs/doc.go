// Package packs manages the task packs on a node.
//
// Start with loader.go. The Loader opens the releases that the replicated state lists, and closes
// releases that the state no longer lists. It opens a script only for tasks; see ondemand.go.
// release.go unpacks, opens and removes one release. A
// packdir.Runtime runs the code. The Installer installs and removes packs for the whole cluster,
// and stores the archives that it gets. The Catalog lists all task types that the cluster can run.
//
// The state has a record of each node. Each node writes into its record which packs it can run; see
// nodepacks.go. The scheduler, the Catalog and the API read that.
package packs
