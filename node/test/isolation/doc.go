// Package isolation tests what the code of tasks can reach on the machine of its node.
//
// The pack testdata/visitor attacks the node that runs it, and a task of the pack
// testdata/neighbor. Each attack must fail, but work on a node with --isolation=off: otherwise it
// would prove nothing. The pack also has honest code, which must not notice a difference.
//
// All of this runs on each kind of machine that nodes run on, with --task-user, and with the Landlock
// of Debian 12. Some need root or Docker. Package sandbox tests every version of Landlock.
//
//	go test ./node/test/isolation -run 'TestIsolation/root'
//
// To add an attack, add a task to testdata/visitor. The test finds it by itself.
package isolation
