// Package deploy tests the files in deploy/ and the documentation: it runs the commands that the pages
// tell a reader to run, starts the containers, and puts real proxies and Prometheus in front of nodes.
//
//	go test ./node/test/deploy
//
// A test is skipped if its tool is missing, for example Docker. nginx, Prometheus and a base
// image for containers are downloaded from Debian, and Caddy from conda-forge with micromamba. They
// are not installed, and stay in the user's cache.
package deploy
