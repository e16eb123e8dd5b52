//go:build linux

package chaos

import (
	"fmt"
	"time"
)

// rows returns the faults of the matrix, except for those in leaseRows, lightRows, attachedRows,
// diskRows, corruptRows, valueRows, poolRows and failpointRows.
func rows() []row {
	three, both := []int{3}, []int{3, 5}
	return []row{
		{name: "kill -9 the leader, 20 times", sizes: three, fault: func(r *run) { r.killLeaders(20) }},
		{name: "kill -9 the leader, 5 times", sizes: []int{5}, fault: func(r *run) { r.killLeaders(5) }},
		{name: "kill -9 a follower", sizes: both, fault: func(r *run) {
			n := r.all.follower()
			r.killAndMeasure(n)
			r.restart(n)
		}},
		{name: "kill -9 all at once, 3 times", sizes: both, fault: (*run).killAll},
		{name: "kill -9 a majority", sizes: both, writers: 16, rate: 15, lease: true, fault: (*run).killMajority},
		{name: "cable of the leader pulled", sizes: both, writers: 16, rate: 15, lease: true,
			fault: func(r *run) { r.unplugHost(r.all.leader()) }},
		{name: "cable of a follower pulled", sizes: three, writers: 16, rate: 15, lease: true,
			fault: func(r *run) { r.unplugHost(r.all.follower()) }},
		{name: "SIGSTOP of the leader, 3 s", sizes: both,
			fault: func(r *run) { r.freeze(r.all.leader(), 3*time.Second) }},
		{name: "SIGSTOP of the leader, beyond its lease", sizes: three, writers: 40, rate: 6, lease: true,
			fault: func(r *run) { r.freezeBeyondLease(r.all.leader()) }},
		{name: "SIGSTOP of a follower, beyond its lease", sizes: both, writers: 40, rate: 6, lease: true,
			fault: func(r *run) { r.freezeBeyondLease(r.all.follower()) }},
		{name: "minority with the leader cut off", sizes: both, writers: 16, rate: 15, lease: true,
			fault: func(r *run) { r.cutOffMinority(true, 10*time.Second) }},
		{name: "minority of followers cut off", sizes: both, writers: 16, rate: 15, lease: true,
			fault: func(r *run) { r.cutOffMinority(false, 10*time.Second) }},
		{name: "no majority anywhere", sizes: both, writers: 16, rate: 15, lease: true, fault: (*run).isolateAll},
		{name: "minority cut off for three minutes", sizes: three, writers: 40, rate: 6, lease: true,
			fault: func(r *run) { r.cutOffMinority(true, 3*time.Minute) }},
		{name: "the leader receives nothing", sizes: both, writers: 16, rate: 15, lease: true,
			fault: func(r *run) { r.cutLeaderOneWay(true) }},
		{name: "nobody receives what the leader sends", sizes: both, writers: 16, rate: 15, lease: true,
			fault: func(r *run) { r.cutLeaderOneWay(false) }},
		{name: "the leader and one follower cannot reach each other", sizes: both, writers: 16, rate: 15, lease: true,
			fault: (*run).cutLeaderFromFollower},
		{name: "a follower's firewall resets connections for 1 s", sizes: both, fault: func(r *run) {
			r.resetConnections(r.all.follower(), "--dport 7947")
			r.resetConnections(r.all.follower(), "")
		}},
		{name: "5 % of all packets lost", sizes: both, fault: func(r *run) { r.losePackets(0.05) }},
		{name: "20 % of all packets lost", sizes: three, rate: 60, lease: true,
			fault: func(r *run) { r.losePackets(0.2) }},
		{name: "a sick node fails tasks at once", sizes: three, fault: func(r *run) { r.sickenNode(false) }},
		{name: "a sick node hangs in tasks", sizes: three, fault: func(r *run) { r.sickenNode(true) }},
		{name: "rolling restart", sizes: both, noRerun: true, flags: []string{"--drain-timeout", "3s"},
			fault: (*run).rollingRestart},
		{name: "drained and stopped while tasks ignore signals", sizes: three, rate: 30, noRerun: true,
			flags: []string{"--drain-timeout", "3s"}, fault: (*run).stopWithUnstoppableTasks},
		{name: "a voter with an empty disk, same address", sizes: three, fault: (*run).replaceDisk},
		{name: "a voter with an older copy of its disk, then the leader killed", sizes: three, fault: (*run).restoreOlderDisk},
		{name: "a voter at another address, same disk", sizes: both, fault: (*run).changeAddress},
		{name: "a dead voter replaced, new address and disk", sizes: three, fault: (*run).replaceNode},
		{name: "a dead voter removed by hand and replaced, then the leader killed", sizes: three,
			fault: (*run).removeDead},
		{name: "a dead follower removed by hand, then the leader steps down", sizes: both, fault: (*run).removeAndStepDown},
		{name: "started one after another, the first killed as all are ready", sizes: three, start: (*run).startInTurn,
			fault: func(*run) {}},
		{name: "started in halves that do not see each other", sizes: []int{6}, start: (*run).startInHalves,
			fault: func(*run) {}},
		{name: "all clocks a day ahead for a moment", sizes: three, fault: (*run).setClocksAhead},
		{name: "20 nodes join within 5 s, 4 of another cluster", sizes: three, fault: (*run).joinMany},
		{name: "overload for 60 s: far more than ten times the load", sizes: three, writers: 16, rate: 15,
			flags: []string{"--max-queued", "20000", "--max-finished", "5000000"}, fault: (*run).overload},
		{name: "ambiguous submits: leaders killed before they answer, 1000 keys", sizes: three,
			fault: (*run).killBeforeAnswer},
		{name: "ambiguous submits, and a full queue when clients ask again", sizes: three,
			flags: []string{"--max-queued", fmt.Sprint(maxQueued)}, fault: (*run).killBeforeAnswerQueueFull},
	}
}
