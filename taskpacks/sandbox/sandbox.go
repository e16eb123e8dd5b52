// Package sandbox restricts what the processes of tasks can reach. It needs no privileges, no other
// programs and no set-up.
//
// There are three layers. Landlock lets a process use only the files that it needs, and send
// signals only to processes in its own sandbox. A seccomp filter closes the gaps that Landlock
// leaves. And if the node is root, each process gets a user of its own, or runs as
// the account of Config.User. A system may lack any of them: Sandbox.Gaps says what tasks can do then.
//
// Start reading at Open. A process is started with Prepare and Start. Hide protects the node's own
// memory and environment.
package sandbox

// Config configures a Sandbox.
type Config struct {
	// Read and Write are files and folders that all processes may read, or read and write, in
	// addition to those of the system.
	Read, Write []string
	// Env is the operator's part of the environment of processes, as "KEY=value". They may read the
	// libraries and certificates that variables such as LD_LIBRARY_PATH and SSL_CERT_FILE name.
	Env []string
	// Private are files and folders that no process may use, even if a folder around them is
	// allowed. Only Access can allow something inside of them.
	Private []string
	// Dir is where the node keeps the files of processes. Open finds out whether they can have
	// users of their own there. "" means the system's folder for temporary files.
	Dir string
	// SameUser makes all processes run as the user of this one, even if that is root.
	SameUser bool
	// User is the account that the code of packs runs as: NAME or UID, with an optional :GROUP or :GID.
	// It needs a node that can give processes users of their own. "" means such users. Installers
	// always get one, because the node takes over what they have written.
	User string
	// GPUs says that processes will use NVIDIA GPUs, so Open checks that they can.
	GPUs bool
	// Strict keeps version 1 of Landlock for processes with users of their own. Otherwise, they run
	// without it, because it forbids renaming files from one folder to another.
	// Read implies it, and so does a folder in Write that tasks can use only through its group.
	Strict bool
	// MaxLandlock is for tests. The sandbox behaves as on a kernel with at most this version of
	// Landlock. 0 means no limit, and NoLandlock a kernel without it.
	MaxLandlock int
}

// NoLandlock is a value of Config.MaxLandlock.
const NoLandlock = -1

// Access is what one process may use, in addition to what all may.
type Access struct {
	Read, Write []string // absolute paths
	User        User
	GPUs        bool   // the device files of NVIDIA GPUs, and writing to /proc
	Home        string // the process's own folder; if it has a user of its own, this is also its /tmp
	Tmp         string // if it is set, this folder of Write is its /tmp instead

	// Show is a folder in Write that the process should also see at ShowAt, if that is possible: see Plan.Shows.
	// Its path is that of a folder in Read, followed by ShowAt. For the owner of its files, see Sandbox.MapsOwners.
	Show, ShowAt string
	// ReadOnly are folders that the process may only read. If Plan.Shows is true, it also sees each at its At.
	ReadOnly []Shown

	// Cache is a folder that the process may write to, and that earlier and later processes have, too. Only the node
	// must be able to reach it. Unless User is 0, the process sees it at CacheAt, an empty folder in one of Admit.
	Cache, CacheAt string

	// Forks makes the process a template, whose forks enter sandboxes of their own: see Plan.Entrance. May be nil.
	Forks *Forks
}

// Forks has what the forks of a process will use beyond its Access. Landlock lets them use only what the process may.
type Forks struct{ Read, Write []string }

// PasswdSuffix follows Access.Tmp, or else Access.Home, in the name of the file that a process sees as /etc/passwd.
const PasswdSuffix = ".passwd"

// Shown is a folder of the node, and the clean, absolute path at which a process should see it. If At is inside of
// another shown folder, that must have a folder there.
type Shown struct{ Dir, At string }
