eventually systemctl is-active multi-user.target
expect "$(stat -f -c %T /sys/fs/cgroup)" cgroup2fs
! python3 -c 'import ensurepip' 2>/dev/null || fail 'the guest has venv before the package recommends it'

install_node /payload/pytasks.deb
expect "$(call test.main.add x=1 y=2)" 3
expect "$(ps -o user= -p "$(systemctl show --value -p MainPID pytasks)")" pytasks
pytasks pack install /payload/probe.py

echo "Linux $(uname -r), $(systemctl --version | awk 'NR == 1 {print $1, $2}'), $(python3 --version)," \
	"package $(dpkg-query --show --showformat '${Version}' pytasks)"
