//go:build linux

package chaos

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"
)

// attachedRows returns the faults of clusters with three voters and two nodes that accept no connections: a
// temporary node with the secret, and an invited one. Clients use all nodes.
func attachedRows() []row {
	rows := []row{
		{name: "attached nodes: killed", lease: true, fault: func(r *run) {
			for _, n := range r.all[3:] {
				lost, start := r.runLongTasks(n, time.Minute), time.Now()
				r.kill(n)
				r.measure("tasks on other nodes, their node silent",
					r.all[:3].waitRequeued(lost, n, start, silentRequeueLimit), silentRequeueLimit)
				r.cancelLongTasks()
				r.restart(n)
			}
		}},
		{name: "attached nodes: the invited one cut off", lease: true, fault: func(r *run) { r.cutOffLongTasks(r.all[4]) }},
		{name: "attached nodes: the invited one frozen", lease: true, fault: func(r *run) { r.freezeLongTasks(r.all[4]) }},
		{name: "attached nodes: each voter killed", fault: func(r *run) {
			r.loseGateways(r.kill, r.restart)
		}},
		{name: "attached nodes: each voter cut off", lease: true, fault: func(r *run) {
			r.loseGateways(func(n *node) { r.split(n) }, func(*node) { r.heal() })
		}},
	}
	for i := range rows {
		rows[i].sizes, rows[i].writers, rows[i].rate = []int{5}, 16, 8
		rows[i].start = (*run).startWithAttachedNodes
	}
	return rows
}

func (r *run) startWithAttachedNodes() {
	r.Helper()
	voters, hidden, invited := r.all[:3], r.all[3], r.all[4]
	for _, n := range r.all {
		n.flags = dropFlag("--bootstrap-expect", dropFlag("--join", n.flags))
		if slices.Contains(voters, n) {
			n.flags = append(n.flags, "--join", voters.joinAddrs(), "--bootstrap-expect", "3")
		} else {
			check(r, n.host.closePorts())
		}
	}
	voters.start()
	a, err := voters[0].send(healTimeout, http.MethodPost, "/invitations", `{"temporary":true}`)
	check(r, err)
	var answer struct{ Invitation string }
	if json.Unmarshal(a.body, &answer) != nil || answer.Invitation == "" {
		r.Fatalf("invite: %v", a)
	}
	hidden.flags = append(hidden.flags, "--temporary", "--join", voters.joinAddrs())
	invited.flags, invited.isInvited = append(invited.flags, "--join", answer.Invitation), true
	invited.ownToken = voters[0].adminKey()
	r.all[3:].start()
	r.all.waitHealthy(healTimeout)
}

// adminKey returns the Authorization header of a new administrator.
func (n *node) adminKey() string {
	n.t.Helper()
	var answer struct{ Token string }
	for _, request := range [][2]string{
		{"/users", `{"name":"tester","password":"a long enough password","scopes":["admin"]}`},
		{"/token", `{"user":"tester","password":"a long enough password"}`},
	} {
		a, err := n.send(healTimeout, http.MethodPost, request[0], request[1])
		if check(n.t, err); json.Unmarshal(a.body, &answer) != nil || a.status/100 != 2 {
			n.t.Fatalf("POST %s: %v", request[0], a)
		}
	}
	return "Bearer " + answer.Token
}

// closePorts drops all connections that others open, also after network.heal.
func (h *host) closePorts() error {
	return h.run("iptables -w -t mangle -A PREROUTING -i eth0 -m conntrack --ctstate NEW -j DROP")
}

// loseGateways takes away one voter after the other, and so the gateway of each attached node. Their tasks must
// continue.
func (r *run) loseGateways(lose, repair func(*node)) {
	r.Helper()
	for _, voter := range r.all[:3] {
		task := longTask("work", 15*time.Second, "")
		tasks := append(r.runningOn(r.all[3], task), r.runningOn(r.all[4], task)...)
		start := time.Now()
		lose(voter)
		for _, n := range r.all[3:] {
			r.measure("next write at an attached node", nodes{n}.nextWrite(start), silentRequeueLimit)
		}
		repair(voter)
		r.checkUndisturbed(tasks)
	}
}
