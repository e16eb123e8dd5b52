// Package client calls the REST API of a cluster through any of its nodes.
//
// Start with client.go, which makes a client, and request.go, which sends requests. The client tries
// one node after another, and repeats a request only if that is safe. auth.go finds and renews tokens, and
// remembered.go the cluster of a client without an address.
// The other files have one method per route. The JSON types are in pytasks/httpapi/wire.
package client
