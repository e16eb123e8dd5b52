#!/bin/sh
# After an installation or upgrade. A running node restarts with the new program; a new one is not
# started, since it needs its configuration first.
set -e

has_systemd() { [ -d /run/systemd/system ]; }

# A unit with DynamicUser=yes keeps its data here, behind a link.
private=/var/lib/private/pytasks
restart=try-restart
if has_systemd && ! grep -q '^pytasks:' /etc/passwd; then
	# While such a unit runs, its user has the name that we need.
	case $(systemctl is-active pytasks.service) in
	active | activating | reloading)
		systemctl stop pytasks.service
		restart=start
		;;
	esac
fi

getent passwd pytasks >/dev/null ||
	useradd --system --user-group --no-create-home --home-dir /var/lib/pytasks --shell /usr/sbin/nologin pytasks

if [ -L /var/lib/pytasks ] && [ -d $private ] && [ "$(stat -c %U $private)" != pytasks ]; then
	# systemd moves the folder back when the node starts. But if the files belong to nobody, as in
	# systemd 257, it leaves them so, and goes on mounting them with noexec.
	chown -R -h pytasks: $private
	if mountpoint -q $private || mountpoint -q /var/lib/private; then
		mkdir -p /etc/systemd/system/pytasks.service.d
		printf '%s\n' "# Keeps the data in $private, which is on a disk of its own." '[Service]' DynamicUser=yes \
			>/etc/systemd/system/pytasks.service.d/private-data.conf
	fi
fi

if has_systemd; then
	systemctl daemon-reload
	systemctl $restart pytasks.service
fi
