// Package harness starts clusters of real node processes for tests, and sends them requests.
//
//	ps := harness.StartCluster(t, 3, "--cpus", "4")
//	id := ps[0].Submit(harness.SleepTask(time.Second))
//	ps.Leader().Kill()
//	ps[1].WaitSucceeded(id, 10*time.Second)
//
// With LIGHT_NODES=1, the same tests run against nodes without the log; see LightMode. With NODE_SYSTEM=rhel8,
// they run under the limits of that system; see Systems.
//
// A package that uses it needs this function:
//
//	func TestMain(m *testing.M) { harness.Main(m) }
package harness
