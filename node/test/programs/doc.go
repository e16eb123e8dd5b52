// Package programs tests which code and which variables of a Python program reach the workers.
package programs
