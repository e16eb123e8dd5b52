# The node divides the service's limit among its tasks. A low one is quicker to reach.
(($(systemctl show --value -p TasksMax pytasks) * 3 > $(cat /proc/sys/kernel/threads-max))) || fail 'TasksMax does not follow the machine'
drop_in TasksMax=200
restart_node

started=$(call probe.main.start_processes most=200)
((started > 40 && started < 160)) || fail "a task started $started processes, want it to leave some of 200 to the node"
eventually eval '! pgrep --full "^sleep 601"'
expect "$(call test.main.add x=1 y=2)" 3
echo "with TasksMax=200, a task can start $started processes; they end with it, and the node goes on"
