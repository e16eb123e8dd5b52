# What all steps share. They run in /root/work, which keeps its files across a reboot.
set -eEuo pipefail
trap 'echo "failed in ${BASH_SOURCE[0]##*/}:$LINENO: $BASH_COMMAND" >&2' ERR
export HOME=/root LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin:/sbin:/bin
export PYTASKS_ADDR=http://192.0.2.1:8080 PYTASKS_TOKEN=@/root/work/token
mkdir -p /root/work
cd /root/work

cgroup=/sys/fs/cgroup/system.slice/pytasks.service

# documented runs a command that must be a line of docs/operate/deploy.md.
documented() {
	sed 's/^ *//' /payload/page | grep -xF -- "$1" >/dev/null || fail "docs/operate/deploy.md does not have: $1"
	eval "$1"
}

fail() {
	echo "$*" >&2
	exit 1
}

# expect checks that a text matches a pattern of the shell.
expect() { [[ $1 == $2 ]] || fail "line ${BASH_LINENO[0]}: got $1, want $2"; }

# eventually repeats a command until it succeeds, for at most three minutes.
eventually() {
	local end=$((SECONDS + 180))
	until "$@" >/run/eventually.log 2>&1; do
		((SECONDS < end)) || fail "gave up on $*: $(cat /run/eventually.log)"
		sleep 1
	done
}

wait_ready() { eventually curl --silent --fail --max-time 10 "$PYTASKS_ADDR/readyz"; }

restart_node() {
	systemctl restart pytasks
	wait_ready
}

# drop_in adds lines to the service until the step ends.
drop_in() {
	mkdir -p /run/systemd/system/pytasks.service.d
	printf '%s\n' '[Service]' "$@" >/run/systemd/system/pytasks.service.d/test.conf
	trap 'rm -r /run/systemd/system/pytasks.service.d; systemctl daemon-reload' EXIT
	systemctl daemon-reload
}

# call runs a task and prints its result.
call() { pytasks run "$@" --wait --timeout 5m --deadline 10m; }

# failure runs a task that must fail, and prints it as JSON on one line.
failure() {
	local id
	id=$(pytasks run "$@" --max-attempts 1)
	! pytasks task watch "$id" >/dev/null 2>&1 || fail "$1 did not fail"
	api "/task/$id"
}

api() { curl --silent --show-error --fail --header "Authorization: Bearer $(cat token)" "$PYTASKS_ADDR$1"; }

# install_node installs a package as docs/operate/deploy.md says, as the only node of a cluster.
install_node() {
	ip address replace 192.0.2.1/32 dev lo
	printf '[Match]\nName=lo\n[Network]\nAddress=192.0.2.1/32\n' >/etc/systemd/network/00-node.network
	rm -f ./*.deb cluster.secret
	cp "$1" pytasks_1_linux_amd64.deb
	echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes
	apt-get update -qq
	documented 'apt install ./pytasks_*_linux_amd64.deb'
	documented 'pytasks secret new cluster.secret'
	sed -i -e '/^join:/d' -e '/^bootstrap-expect:/d' /etc/pytasks/pytasks.yaml
	echo 'token-ttl: 24h' >>/etc/pytasks/pytasks.yaml # for guests that keep running
	documented 'install -m 0600 cluster.secret /etc/pytasks/'
	documented 'systemctl enable --now pytasks'
	wait_ready
	eventually log_in
}

log_in() {
	local -x PYTASKS_TOKEN=
	documented 'pytasks token --addr http://192.0.2.1:8080 --password-file /var/lib/pytasks/admin-password' >token.new &&
		mv token.new token
}

# make_native writes the script native/native.py, which needs a wheel with a C extension. The wheel
# has the files of Debian's MarkupSafe, which is not installed.
make_native() {
	rm -rf native unpacked
	mkdir -p native/wheels
	cp /payload/native.py native/
	dpkg-deb --extract /srv/packages/python3-markupsafe_*.deb unpacked
	local tag version info
	tag=cp$(readlink /usr/bin/python3 | tr -dc 0-9)
	version=$(dpkg-deb --field /srv/packages/python3-markupsafe_*.deb Version | cut -d- -f1)
	info=markupsafe-$version.dist-info
	(
		cd unpacked/usr/lib/python3/dist-packages
		rm -rf ./*-info
		mkdir "$info"
		printf 'Metadata-Version: 2.1\nName: markupsafe\nVersion: %s\n' "$version" >"$info/METADATA"
		printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: false\nTag: %s-%s-linux_x86_64\n' "$tag" "$tag" >"$info/WHEEL"
		find markupsafe "$info" -type f -printf '%p,,\n' >/run/RECORD
		mv /run/RECORD "$info/"
		zip -qr "/root/work/native/wheels/markupsafe-$version-$tag-$tag-linux_x86_64.whl" markupsafe "$info"
	)
}

# What the task of native.py returns for the text "<b>".
escaped='"&lt;b&gt; from /var/lib/*pytasks/*/markupsafe/_speedups.cpython-*.so"'

# expect_file checks that the task in file.id has returned a file with the text "hello".
expect_file() {
	rm -rf saved
	pytasks task files "$(cat file.id)" --save saved
	expect "$(cat saved/out.txt)" hello
}

# go_test runs the compiled tests of a Go package, and prints how many passed and which were skipped.
go_test() {
	cd "/payload/$1"
	# Nodes would create RSA keys, which can take a minute on an emulated CPU.
	local -x JWT_PRIVATE_PEM JWT_PUBLIC_PEM
	JWT_PRIVATE_PEM=$(openssl genpkey -algorithm ed25519)
	JWT_PUBLIC_PEM=$(openssl pkey -pubout <<<"$JWT_PRIVATE_PEM")
	# A service such as the guest agent has a keyring of its own, which tests would take for the sandbox's work.
	if ! systemd-run --quiet --wait --pipe --collect --same-dir -p KeyringMode=inherit -E HOME -E LANG \
		-E JWT_PRIVATE_PEM -E JWT_PUBLIC_PEM \
		-E PREBUILT_PYTASKS=/usr/bin/pytasks "$PWD/test" -test.v -test.timeout 18m "${@:2}" >/run/test.log 2>&1; then
		grep -v -e '^=== ' -e '--- PASS' -e level=INFO -e level=DEBUG /run/test.log | tail -n 150
		return 1
	fi
	grep -q -e '--- PASS' /run/test.log || fail 'no test has run'
	echo "$(grep -c -e '--- PASS' /run/test.log) passed, skipped:" \
		"$(awk '/--- SKIP/ {list = list sep $3; sep = " "} END {print list ? list : "none"}' /run/test.log)"
}
