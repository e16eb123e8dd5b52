// Package openapi gives the OpenAPI document of a real node to the tools that users give it to.
//
//	TestTypeScript     a client from openapi-typescript compiles in strict mode, and runs
//	TestSchemathesis   no generated request gets a 500; without -short, the search is much larger
//
// SCHEMATHESIS_SEED chooses other requests:
//
//	SCHEMATHESIS_SEED=7 go test -timeout 1h ./node/test/openapi -run TestSchemathesis -v
package openapi
