// Package invite lets a machine join a cluster with one word, its invitation.
//
//	text.go    the word: addresses, the authority's fingerprint, an id and a secret
//	issuer.go  the cluster's side: it makes invitations, and answers the machines that bring one
//	join.go    the joining side
//
// The machine checks the fingerprint before it sends the secret, so only the cluster learns it. For a permanent
// invitation, the answer has the cluster's secret. For a temporary one it has nothing secret: the machine has
// chosen its own credential, and the cluster has stored the hash.
//
// The machine saves a random seed before it asks, and derives the credential from that. So if the answer is lost,
// or the machine crashes, it sends the same request again, and the state machine does not count a second use.
//
// An invited node gets a new id with each invitation. The cluster never gives a credential to an id that it knows,
// because the holder of an invitation could otherwise take the place of another node.
package invite
