package wire

import "encoding/json"

// NewInvitation is the body of POST /invitations.
type NewInvitation struct {
	Temporary bool            `json:"temporary,omitempty" doc:"Its nodes only run tasks, and get a credential of their own. Otherwise, they get the cluster's secret."`
	Expires   json.RawMessage `json:"expires,omitempty" doc:"How long machines can join with it: seconds, or with a unit (7d). The default is an hour, or a day if it is temporary."`
	MaxUses   *int            `json:"max_uses,omitempty" doc:"How many machines can join with it; 0 means any number. The default is 1."`
	Users     []string        `json:"users,omitempty" doc:"Its nodes run only the tasks of these users. Needs temporary."`
	Packs     []string        `json:"packs,omitempty" doc:"Its nodes run only the tasks of these packs. Needs temporary."`
}

// Invitation lets machines join the cluster.
type Invitation struct {
	ID        string   `json:"id"`
	Status    string   `json:"status" enum:"open,used,expired,failed" doc:"Machines can join while it is open. It has failed if its fleet has given up the order."`
	Temporary bool     `json:"temporary"`
	Uses      int      `json:"uses"`
	MaxUses   int      `json:"max_uses" doc:"0 means any number."`
	Users     []string `json:"users"`
	Packs     []string `json:"packs"`
	Pool      string   `json:"pool,omitempty" doc:"The fleet that has ordered a machine with it."`
	CreatedBy string   `json:"created_by,omitempty"`
	ExpiresAt string   `json:"expires_at" jsonschema:"format=date-time"`
	Text      string   `json:"invitation,omitempty" doc:"The value for --join of pytasks start. Only the answer to POST /invitations has it."`
}

// InvitationList is the answer to GET /invitations.
type InvitationList struct {
	Invitations []Invitation `json:"invitations"`
}

// RemovedNode is the answer to DELETE /nodes/:name.
type RemovedNode struct {
	Name    string `json:"name"`
	Status  string `json:"status" enum:"removed,changed,draining,resumed,labelled" doc:"Always removed."`
	Message string `json:"message,omitempty" doc:"For an invited node: what has ended with it."`
}
