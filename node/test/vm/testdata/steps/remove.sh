apt-get purge -qq pytasks
expect "$(systemctl is-active pytasks)" inactive
! pgrep --uid pytasks || fail 'processes of the service are left'
[[ -f /var/lib/pytasks/node.json ]] || fail 'the data is gone'
echo 'apt purge stops the node, and keeps its data'
