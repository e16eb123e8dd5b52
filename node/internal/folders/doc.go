// Package folders gives tasks the folder of the program that has sent them, and finds what they change in it.
//
// A program sends a version of its folder to one node: a head, which names pages, which list entries, whose contents
// are blocks. Other nodes fetch what they lack from each other. Each user has a shelf on each node, with one file for
// each entry of their versions.
//
// Each worker gets a tree of hard links to these files. The kernel stops a process before it changes anything, so the
// node can replace the link with a copy, and knows what the call has touched. Where the kernel cannot do that, the
// tree has copies, and the node looks at all of it after each call. The changes become files of the task's result.
//
// The client's side is pytasks/_folder. DECISIONS.md has the reasons.
//
//	format.go            heads, pages and entries
//	store.go, shelf.go   what the API and the executor call; the files of one user
//	build.go, peers.go   completes a version, with blocks from this node and from others
//	space.go             quotas, and what goes first
//	durable.go           what new voters, repairs and backups call
//	export.go            a version as a tar file, for `pytasks task debug`
//	use.go               a version in the hands of a task
//	data.go, layout.go   the folders that calls only read: their places in a tree, and their one copy on a node
//	tree.go, changes.go  the copy of one worker, and what a call has changed in it
//	forks.go             the copies of the workers that a template forks
//	saves.go             the same for a submitted program, which may continue on another node
//	unfinished.go        the files that a save finds half written
//	list.go, inherit.go  what a save has; how later programs start with it
//	reads.go             what the calls of a named run have read
//	writes.go, trap_*.go what happens before a process changes a file
//	trapsignals_linux.go keeps signals from interrupting the calls that wait for the trap
//	traplinks_linux.go   guards the files of the shelf that lose their name in a tree
//	handles.go           the files that processes keep open
package folders
