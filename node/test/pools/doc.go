// Package pools tests pytasks.Pool and pytasks.joblib_backend with real nodes: with programs of ours, and with the
// tests of CPython and joblib, which run from their installed packages.
package pools
