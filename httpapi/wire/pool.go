package wire

import "time"

// PoolList is the answer to GET /pools.
type PoolList struct {
	Pools      []Pool `json:"pools" doc:"The pools in the leader's configuration."`
	Difference string `json:"difference,omitempty" doc:"Names the voting nodes whose pools are not the leader's. Absent if all are the same."`
}

// Pool is a source of machines, which the leader orders while tasks wait.
type Pool struct {
	Name    string            `json:"name"`
	Max     int               `json:"max" doc:"The largest number of machines."`
	Size    Resources         `json:"size" doc:"Of one machine."`
	Labels  map[string]string `json:"labels"`
	Orders  []PoolOrder       `json:"orders" doc:"The machines that count towards max, oldest first."`
	Failure *PoolFailure      `json:"failure,omitempty" doc:"The latest failure. Absent if a node has joined since, or after an hour."`
}

// PoolOrder is one machine of a pool.
type PoolOrder struct {
	Invitation string    `json:"invitation" doc:"The id of its invitation."`
	Name       string    `json:"name" doc:"Of its node."`
	Status     string    `json:"status" enum:"ordered,late,running,silent,ending" doc:"A late machine has missed the start timeout, and may still come. A silent one has lost contact."`
	Job        string    `json:"job,omitempty" doc:"The last line that the command printed on standard output."`
	OrderedAt  time.Time `json:"ordered_at"`
}

// PoolFailure says why a pool did not get a machine, or could not cancel one.
type PoolFailure struct {
	Reason  string    `json:"reason"`
	Output  string    `json:"output,omitempty" doc:"The end of what the command printed."`
	At      time.Time `json:"at"`
	RetryAt time.Time `json:"retry_at" doc:"The pool orders nothing before this time."`
}

// Count returns the number of machines with a status.
func (p *Pool) Count(status string) (n int) {
	for _, o := range p.Orders {
		if o.Status == status {
			n++
		}
	}
	return n
}
