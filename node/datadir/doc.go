// Package datadir manages the data directory of a node as a whole.
//
// datadir.go opens and locks it when a node starts. The other files work while no node is running:
// restore.go creates a new cluster from a snapshot, or from a node that has lost its majority.
package datadir
