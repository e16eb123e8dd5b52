// Package up tests `pytasks up` and `pytasks down` with the real OpenSSH, unprivileged accounts, and hosts in network
// namespaces. It needs Linux and root.
package up
