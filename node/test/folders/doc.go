// Package folders tests the option folder of the Python client with real nodes. The same program with a local pool
// says what is right.
//
// Go starts the nodes, on each kind of machine. The tests are in testdata/check.py. To try more seeds:
//
//	go test ./node/test/folders -run 'TestRandom/root' -folders.seed 100 -folders.seeds 50
package folders
