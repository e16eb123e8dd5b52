// Package lan gives a test several machines on a network of their own. It needs Linux and root.
//
//	network := lan.New(t)
//	a, laptop := network.Add("a"), network.AddBehindNAT("laptop")
//	a.Start(harness.Program(t), "start", "--gossip", a.IP+":7946", ...)
//	laptop.Run("curl", "http://"+a.IP+":8080/healthz")
//	laptop.ChangeAddress()
//
// A host has its own network and host name, and shares the files of the real machine. The network has no link to
// that of the real machine, and its namespaces have no names, so tests can run at the same time and use any port.
//
// Each host has a keeper: a shell that holds the namespaces and waits for the end of its input. It then kills all
// processes of the host. So even daemons end with the test, and also when the test itself is killed.
package lan
