// Package config is the configuration of a node.
//
// Start with Config. load.go has a table with the flag, the environment variable and the YAML key
// of each field. validate.go checks the values; its errors say what to write instead.
//
// The client's commands may not import this package. They use node/internal/options: run make generate after
// adding an option.
package config
