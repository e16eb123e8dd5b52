// Package exec tests `pytasks exec` with real nodes, and compares it with GNU parallel.
//
//	go test ./node/test/exec
//	go test ./node/test/exec -run TestNodeKilled -commands 10000
package exec
