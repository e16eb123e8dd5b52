// Package vm tests the Debian package in virtual machines with their own kernel, systemd and
// cgroups. Run it with "make test-vm"; docs/platforms.md has the details.
//
// Each step is a shell script in testdata/steps. It runs as root in the guest, after
// testdata/common.sh, and passes if it exits with 0. Its last line of output is its summary.
package vm
