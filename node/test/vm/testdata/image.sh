#!/bin/sh
# Builds a guest: image.sh SUITE FOLDER writes disk.img, vmlinuz and initrd.img into the folder.
#
# The guest is a plain Debian, which has Python without venv. Its only package source is the folder
# /srv/packages, where apt finds what our package recommends.
set -eu

if [ "$1" = --prepare ]; then # a small initrd boots much faster under emulation
	mkdir -p "$2/etc/initramfs-tools/conf.d" "$2/usr/share/initramfs-tools/modules.d"
	printf '%s\n' MODULES=list RESUME=none >"$2/etc/initramfs-tools/conf.d/guest"
	printf '%s\n' virtio_pci virtio_blk ext4 >"$2/usr/share/initramfs-tools/modules.d/guest"
	exit
fi

if [ "$1" = --customize ]; then
	root=$2
	mkdir -p "$root/srv/packages/partial"
	apt-get -o "Dir::Cache::archives=$root/srv/packages" --yes --download-only --install-recommends \
		install python3-venv python3-markupsafe
	(cd "$root/srv/packages" && rm -r partial lock && apt-ftparchive packages . >Packages)

	echo guest >"$root/etc/hostname"
	echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
	echo 'nameserver 10.0.2.3' >"$root/etc/resolv.conf"
	echo '/dev/vda / ext4 defaults 0 0' >"$root/etc/fstab"
	printf '[Match]\nType=ether\n[Network]\nAddress=10.0.2.15/24\nGateway=10.0.2.2\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n' \
		>"$root/etc/systemd/network/guest.network"
	chroot "$root" systemctl enable systemd-networkd.service
	chroot "$root" systemctl mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer fstrim.timer \
		getty.target systemd-networkd-wait-online.service
	exit
fi

suite=$1 out=$2
root=$out/root
mmdebstrap --variant=apt --skip=check/qemu \
	--include=linux-image-cloud-amd64,systemd-sysv,libnss-systemd,udev,dbus,qemu-guest-agent,zstd \
	--include=passwd,python3,ca-certificates,tzdata,procps,iproute2,curl,zip \
	--essential-hook="sh '$0' --prepare \"\$1\"" \
	--customize-hook="APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG sh '$0' --customize \"\$1\"" "$suite" "$root"

rm -f "$root/etc/apt/sources.list" "$root"/etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/packages ./' >"$root/etc/apt/sources.list"
cp "$root"/boot/vmlinuz-* "$out/vmlinuz"
cp "$root"/boot/initrd.img-* "$out/initrd.img"
mkfs.ext4 -q -d "$root" "$out/disk.img" 8G
rm -rf --one-file-system "$root"
