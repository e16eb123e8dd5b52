documented pytasks-doctor
[[ -d /run/pytasks ]] || fail "the doctor has removed the node's runtime directory"

# It must see what a drop-in does to the service.
drop_in NoExecPaths=/var/lib/pytasks Environment=PYTASKS_PYTHON=absent # spares the slow checks
! pytasks-doctor >doctor.txt 2>&1 || fail "the doctor accepts a data directory with noexec: $(cat doctor.txt)"
expect "$(cat doctor.txt)" '*problem  programs*noexec*'
expect "$(find /run /run/systemd/system -maxdepth 1 -name 'pytasks-doctor*')" ''
echo 'passes beside the running node; fails with a drop-in that makes the data directory noexec'
