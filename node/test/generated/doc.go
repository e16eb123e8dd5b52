// Package generated runs random Python programs on a node, and compares their answers with those of a forked pool.
//
// A seed decides a program: where its values come from, how it spells and keeps them, and what is edited before
// its second start. GENERATED_SEED is the first seed, and GENERATED_ROUNDS is their number:
//
//	GENERATED_SEED=100 GENERATED_ROUNDS=28 go test ./node/test/generated
//
// The programs use the client that the node offers, so PREBUILT_PYTASKS=FILE tests another release.
package generated
