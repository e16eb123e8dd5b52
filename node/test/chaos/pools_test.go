//go:build linux

package chaos

import "time"

// poolRows returns the rows that hit a pool whose short calls go to open tasks. Its program talks to a follower first.
func poolRows() (rows []row) {
	add := func(name string, fault func(r *run, entry *node)) {
		rows = append(rows, withPython(row{name: "pool: " + name, sizes: []int{3}, lease: true, fault: func(r *run) {
			p := &valuesProgram{r: r, entry: r.all.follower(), lines: make(chan string, 100), ended: make(chan struct{})}
			addrs := []string{p.entry.url()}
			for _, n := range r.all.without(p.entry) {
				addrs = append(addrs, n.url())
			}
			p.start(addrs, "testdata/pool.py")
			fault(r, p.entry)
			p.resume()
			p.waitReport(report{})
			r.restartDead()
		}}))
	}
	third := func(r *run, entry *node) *node { return r.all.without(entry, r.all.leader())[0] }
	add("entry killed", (*run).kill)
	add("leader killed", func(r *run, _ *node) { r.kill(r.all.leader()) })
	add("third node killed", func(r *run, entry *node) { r.kill(third(r, entry)) })
	add("third node frozen beyond its lease", func(r *run, entry *node) { r.freeze(third(r, entry), beyondLease) })
	add("entry frozen", func(r *run, entry *node) { r.freeze(entry, 20*time.Second) })
	add("connections to the entry reset", func(r *run, entry *node) { r.resetConnections(entry, "") })
	return rows
}
