// Package vm tests the Debian package in virtual machines with their own kernel, systemd and
// cgroups. Run it with "sudo make test-vm", or select a guest with GUESTS=debian13.
//
// It needs Debian on the host, but no KVM. Each guest has an ext4 disk, 3 GiB of memory and no way
// to the network. The first run builds the images with mmdebstrap. They stay in
// ~/.cache/pytasks-test/vm, 1 GB in all; delete that folder to get Debian's updates.
//
// Each step is a shell script in testdata/steps. It runs as root in the guest, after
// testdata/common.sh, and passes if it exits with 0. Its last line of output is its summary.
// Only the steps install and upgrade install the package. Later steps use the packs and files of
// earlier ones.
//
// To work on one step, keep the guest running. The second command copies the current files into it,
// and repeats the step. The third stops the guest:
//
//	go test ./node/test/vm -vm -v -timeout 0 -keep /tmp/guests -run TestGuests/debian13/^install
//	go test ./node/test/vm -vm -v -timeout 0 -keep /tmp/guests -run TestGuests/debian13/returned-file
//	kill $(cat /tmp/guests/*/qemu.pid)
package vm
