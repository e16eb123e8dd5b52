// Package sweeps tests the storage for Optuna and the launcher for Hydra on real nodes, with the test suites that both
// libraries have in their wheels, and with programs of our own.
package sweeps
