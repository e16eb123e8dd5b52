// Package wire declares the REST API once, for servers and clients: its JSON types, its error codes
// and the options of tasks. It imports nothing of the server.
//
// The OpenAPI document is derived from these types. Package openapi explains their struct tags.
package wire
