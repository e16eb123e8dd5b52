# The tests that depend on the kernel and its cgroups. The others imitate a kernel or need Docker.
go_test isolation -test.run 'TestIsolation/^(root|user)$|TestTaskUser|TestNodeIsKilled'
