// Package httpapi is the REST API of a node. New connects its parts:
//
//   - wire has the JSON types, the error codes and the table of task options. Clients import it, too.
//   - internal/rest is what all routes have in common: the router, callers, bodies, errors and streams.
//   - internal/admit checks new tasks, workflows and schedules, and turns them into commands.
//   - tasks, flows, schedules, feed, packs, nodes, accounts and site, all in internal, serve one resource
//     each. Their routes.go lists what they depend on, and their operations.
//
// Apart from metrics, limits, caches and unused login codes, the API keeps no state between requests.
// It does not know about raft.
//
// The API never decodes and re-encodes the args or the result of a task. It passes on the bytes
// that the caller or the task sent, so integers of any size stay exact, and 1 and 1.0 stay
// different.
//
// Comments mention the Python implementation. That is release 3 of pytasks in Python, whose
// clients must keep working: see docs/migrate/old-pytasks.md. Some messages, and the order in which
// requests are checked, look odd because they match it.
package httpapi
