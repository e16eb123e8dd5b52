// Package services tests what web applications need of the Python client, on a real node: hooks, Django's
// connections, tasks that are imported from an application, tracing, and the eager mode of pytasks.testing.
// The tests are the Python programs in testdata.
package services
