// Package datadir manages the data directory of a node as a whole.
//
// datadir.go opens and locks it when a node starts, and creates and removes that of a
// temporary node. invited.go keeps the identity of an invited node between its starts.
// restore.go works while no node is running: it creates a new cluster from a snapshot,
// or from a node that has lost its majority.
package datadir
