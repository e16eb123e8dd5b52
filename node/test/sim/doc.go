// Package sim runs whole clusters in simulation: real nodes on machines with a simulated network, disk
// and clock, in the virtual time of testing/synctest. Ten minutes of a cluster's life take a few seconds.
//
// TestSim draws faults at random from a seed, while clients send requests, and then checks the answers
// with package history. One client submits graphs, whose values the nodes hold and lose. With every fifth
// seed, the clients are instead several users with workflows, cached calls, limits and webhooks, and package
// stories checks what they see. With every fourth, the cluster has a light node and three temporary ones, of
// which one is behind NAT and one is invited. The other tests each simulate one situation.
//
//	go test ./node/test/sim -short                                      2 seeds and all other tests
//	go test ./node/test/sim                                             60 seeds and all other tests
//	go test ./node/test/sim -run 'TestSim$' -sim.seed=17 -sim.seeds=1   one seed
//	go test ./node/test/sim -run 'TestSim$' -sim.users                  60 seeds, all with users
//	go test ./node/test/sim -run 'TestSim$' -sim.light                  60 seeds, all with light nodes
//	make sim SEEDS=5000                                                 a long search
package sim
