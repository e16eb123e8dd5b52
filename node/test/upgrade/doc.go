// Package upgrade guards what is released. Its tests fail if this program breaks the data, a running
// cluster or the programs of somebody who uses an earlier release.
//
//	go test ./node/test/upgrade
//
// They compare this program with the releases themselves, which they build from git's history, once,
// into pytasks-test/releases in the user's cache folder.
//
//	TestDataDirs, TestSnapshots      what a release has stored still opens, and its work finishes
//	TestUpgrade, TestMixedReleases   rolling upgrades, going back, and equal states in a mixed cluster
//	TestNineNodes                    an upgrade after which some nodes no longer hold the log
//	TestUp                           a cluster that a release has made over SSH, and has remembered
//	TestLaptop                       runs, folders and programs that a release has begun continue
//	TestOpenAPI                      routes, parameters, requests and responses
//	TestFlags, TestSettings          commands, flags, defaults, variables and the configuration file
//	TestGoAPI, TestGoPrograms        exported Go names, and the Go programs in the release's documents
//	TestPythonAPI                    public Python names and their signatures
//	TestClients, TestReleasedPages   old and new clients with old and new nodes
//	TestExecutors                    the same for Executor, Pool and joblib, whose pickles name modules
//
// # Records on the user's machine
//
// Their names and contents depend on paths and inodes, so they cannot be saved. The release writes them anew in each
// test. These are in the folder pytasks of the user's cache, each with its stories in TestLaptop:
//
//	folders/HASH             the index of a folder          unnamedRuns, runningProgram
//	folders/HASH.HASH        the journal of a named run     killedRun, execWithFolder, fetchedProgram
//	exec/*.created           the outputs of exec --run      execWithFiles
//	exec/*.log, *.files      what --resume-failed needs     failedExec
//
// A submitted program keeps its journal in the cluster: see runningProgram and nextProgram. TestUp covers remembered
// clusters, and TestClients the tokens of local nodes. Losing parts, linux, envs or askpass in the cache only costs
// time. What `pytasks runs undo` needs is in pytasks/undo of the user's state folder; no release has written that yet.
// No test covers the part of an index that lists the files which Windows or macOS had to rename.
//
// # Which releases are tested
//
// Without -short, every release gets every check. In CI, the latest release does. For the earlier ones, CI opens their
// data and snapshots, upgrades their clusters, compares their routes, and pairs their clients and nodes with today's;
// it leaves out what proves the same for each release (see getsAllChecks). make test does not run this package.
// To run it as CI does:
//
//	SLOW_TESTS=1 go test -short -timeout 30m ./node/test/upgrade
//
// # At each release
//
// Add a line with its commit and cluster level to releases in releases_test.go. If it has new
// features that store something, add them to leaveWork, or to the programs in testdata/stored.
// Add a story to TestLaptop for each new record on the user's machine.
// Then save its data directories and a snapshot in node/test/testdata/datadirs:
//
//	go test ./node/test/upgrade -run 'TestDataDirs$' -datadirs.write COMMIT
//
// Before fsm.MaxLevel rises, save random logs, and the state that results from each. LEVEL is the
// level of the release:
//
//	go test ./fsm -run TestSavedLogs -logs.write LEVEL
//
// Every later program is tested with these files, so never change or remove one. The data
// directories named 1 have the format of the first release.
//
// The pickles and scripts of 8f963944 name private Python modules. If you move one, correct the
// table in taskpacks/python/client/pytasks/stored.py.
package upgrade
