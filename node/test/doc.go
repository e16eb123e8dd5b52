// Package test holds the tests of whole clusters, and the tools for them. The program contains none
// of this: a test in node/imports_test.go checks it.
//
// Each folder runs on its own, such as
//
//	go test ./node/test/nodes -run TestLabels
//
// These tests start real processes of the program, with package harness:
//
//	smoke      each main way of use, once; of the folders here, make test runs only this one
//	tasks      what a task can ask for, slots, priorities, overload, large arguments
//	costs      allocations, log bytes and syncs for each task
//	options    each option of a task in each place where users can set it
//	packs      installing, updating and running packs of every kind
//	programs   which code and which variables of a Python program reach the workers
//	patches    what each kind of Python process replaces in the standard library
//	generated  random programs, whose answers must be those of a forked pool, also after an edit
//	values     arguments and results of Python tasks
//	graphs     tasks that take the results of others, and the values that nodes hold for them
//	executor   Executor, also with the tests of CPython
//	forks      workers that are forked from a template, also with real libraries
//	pools      Pool and joblib, also with the tests of CPython and joblib
//	environments  the packages and the Python of a caller, on nodes that lack them
//	exec       pytasks exec, also beside GNU parallel
//	nodes      joining, leaving, draining, labels, starting, stopping, reloading
//	light      nodes without the log, and temporary nodes that are killed; also behind NAT
//	invited    what an invited node can do, what it cannot, and what it learns
//	addresses  nodes on the hosts of package lan, which find, change or block their addresses; needs root
//	invitations  joining with an invitation, and the end of that access
//	up         pytasks up and down, with OpenSSH; needs root
//	laptop     remembered clusters, logins of colleagues, and clients that have only SSH
//	laptops    callers on Windows and on a Mac, with package rig, and nodes on ARM64
//	ondemand   pools of machines
//	gpus       shares of GPUs, cards that other people use, and libraries that look for CUDA
//	warm       workers that are kept for the next start, and the guide to models
//	sweeps     Optuna and Hydra, also with their own tests
//	checkpoints  tasks that continue after kills, drains and restarts
//	failures   killed nodes, lost majorities, full disks, snapshots, recovery
//	security   users, tokens, secrets, certificates, attacks from outside
//	isolation  attacks from inside a task on the node that runs it
//	upgrade    rolling upgrades, and the data, interfaces and programs of earlier releases
//	webpage    the page of the guide that follows a task, in a browser
//	deploy     the files in deploy/, monitoring, and the commands in the docs
//
// These search for faults that nobody has thought of:
//
//	sim        simulated clusters in virtual time, with random faults
//	chaos      real processes on hosts whose network and disks break; needs root
//
// They record what clients see and check it with package history, and with internal/stories for workflows,
// caches, limits and webhooks of several users. Package failpoint kills a node at
// an exact point of its code. Package browser uses web pages in a real Chromium. Package tooling
// selects the tests of make test and make quick.
package test
