// Package laptops tests callers on Windows and on a Mac, with the laptops of package rig, and nodes on ARM64.
package laptops
