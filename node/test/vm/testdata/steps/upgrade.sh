apt-get purge -qq pytasks || true
rm -rf /var/lib/pytasks /var/lib/private/pytasks /etc/pytasks
! grep -q ^pytasks: /etc/passwd || userdel pytasks

install_node /payload/release.deb
expect "$(readlink /var/lib/pytasks)" private/pytasks
owner=$(stat -c %u /var/lib/private/pytasks)
mount=$(findmnt --task "$(systemctl show --value -p MainPID pytasks)" --noheadings -o VFS-OPTIONS /var/lib/private/pytasks)
pytasks pack install /payload/report
pytasks pack install /payload/probe.py
finished=$(pytasks run probe.main.allocate megabytes=7)
pytasks task watch "$finished"
pytasks limit pause report.main.user
queued=$(pytasks run report.main.user)

# The configuration was edited, so dpkg would ask about it if the package had changed it, too.
upgrade() { apt-get install -qq -o Dpkg::Options::=--force-confold "$@" /payload/pytasks.deb; }
# The first attempt fails after it has stopped the node.
mkdir -p broken
ln -sf /bin/false broken/useradd
! upgrade -o "DPkg::Path=$PWD/broken:$PATH" || fail 'the upgrade has not noticed that useradd failed'
upgrade
wait_ready
expect "$(systemctl show --value -p DynamicUser pytasks)" no
expect "$(find /var/lib/pytasks ! -user pytasks)" ''
expect "$(api "/task/$finished")" '*"result":7[,}]*'
pytasks limit resume report.main.user
pytasks task watch "$queued"
expect "$(api "/task/$queued")" '*"result":"pytasks"*'
pytasks run probe.main.write_file text=hello >file.id
pytasks task watch "$(cat file.id)"
expect_file
echo "from 2257499 (owner $owner, mounted $mount): token, packs, finished and queued tasks are intact"
