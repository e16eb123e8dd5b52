// Package graphs tests tasks that take the results of others, and the intermediate values that nodes hold for them,
// through the REST API of real clusters.
package graphs
