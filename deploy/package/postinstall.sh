#!/bin/sh
# After an installation or upgrade. A running node restarts with the new program; a new one is not
# started, since it needs its configuration first.
set -e

has_systemd() { [ -d /run/systemd/system ]; }

# A unit with DynamicUser=yes keeps its data here, behind a link.
private=/var/lib/private/pytasks
# Exists while the node is stopped by this script, so that a second attempt starts it, too.
stopped=/run/pytasks-stopped-for-upgrade
if has_systemd && [ -L /var/lib/pytasks ]; then
	# While such a unit runs, its user has the name that we need, and writes files.
	case $(systemctl is-active pytasks.service) in
	active | activating | reloading)
		touch $stopped
		systemctl --quiet stop pytasks.service
		;;
	esac
fi

getent passwd pytasks >/dev/null ||
	useradd --system --user-group --no-create-home --home-dir /var/lib/pytasks --shell /usr/sbin/nologin pytasks

if [ -L /var/lib/pytasks ] && [ -d $private ]; then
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
	if [ -e $stopped ]; then
		systemctl restart pytasks.service
		rm $stopped
	else
		systemctl try-restart pytasks.service
	fi
fi
