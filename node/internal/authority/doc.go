// Package authority gives the API certificates that nobody has to make.
//
// The cluster has one certificate authority. Its key is in the replicated state, sealed with the cluster secret.
// Each node that has the secret signs its own certificate, and clients pin the authority.
//
// Some choices look odd:
//
//   - The authority is not the one of package secret, which is derived from the cluster secret. That one changes
//     with each rotation, which would lock out all clients, and browsers do not accept its Ed25519 key.
//   - Every certificate has the same Name. A client that pins the authority needs to know only that it talks to
//     some node of its cluster. Its address for the node may be one of NAT or of an SSH tunnel.
//   - The authority never expires, and does not depend on the clock of the leader that created it.
//   - The listener decides between TLS and plain HTTP in the first Read, and not in Accept. So a silent client
//     holds up nobody, and net/http applies its own timeouts and its own shutdown. The price is HTTP/2, which
//     net/http offers only if Accept returns a *tls.Conn.
package authority
