#!/bin/bash
# Usage: nfs.sh EMPTY_FOLDER PYTASKS TEST ARGUMENT...
# Runs a Go test in User-mode Linux, which has the files of this machine read-only, and an NFS mount at NFS_DISK.
set -eu
if [[ $$ != 1 ]]; then
  here=$PWD program=$2 test=$3 arguments=("${@:4}")
  declare -p here program test arguments > "$1/settings"
  truncate -s 12G "$1/disk"
  /sbin/mkfs.ext4 -q -O ^has_journal "$1/disk"
  TMPDIR=/dev/shm exec linux.uml mem=1500M rootfstype=hostfs ro quiet con=null con0=null,fd:1 \
    ubd0="$1/disk" uml_dir="$1" init="$(realpath "$0")" SETTINGS="$1/settings"
fi

# This is the first process of the guest. It has no network but its own loopback.
trap 'echo o > /proc/sysrq-trigger; sleep 60' EXIT
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
. "$SETTINGS"
cd "$here"
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mkdir -p /dev/shm
for folder in /run /dev/shm /var/lib/nfs; do mount -t tmpfs tmpfs $folder; done
mkdir -p /run/{bin,lib,export,nfs} /var/lib/nfs/v4recovery
cp "$program" /run/bin/pytasks
cp "$test" /run/bin/test
mount -t tmpfs tmpfs /tmp
ln -s /usr/lib/uml/modules /run/lib/modules
modprobe -d /run -a nfsd nfsv4
hostname guest
ip link set lo up

mount /dev/ubda /run/export
mount -t nfsd nfsd /proc/fs/nfsd
touch /var/lib/nfs/{etab,rmtab}
exportfs -i -o rw,async,fsid=0,no_root_squash,no_subtree_check 127.0.0.1:/run/export
rpc.mountd --no-nfs-version 3
rpc.nfsd --no-nfs-version 3 --grace-time 10 --lease-time 10
mount -t nfs4 127.0.0.1:/ /run/nfs
touch /run/nfs/ready # this waits until the server accepts new files

HOME=/tmp NFS_DISK=/run/nfs PREBUILT_PYTASKS=/run/bin/pytasks /run/bin/test "${arguments[@]}"
echo "the test has passed"
