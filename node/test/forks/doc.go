// Package forks tests the workers that a node forks from a template, on each kind of machine. The tests are in testdata.
package forks
