restart_node # without the drop-ins of earlier steps
rm -f /usr/share/killed
id=$(pytasks run probe.main.stay_at_first marker=/usr/share/killed)
eventually pgrep --full '^sleep 602'
child=$(pgrep --full '^sleep 602')
task=$(cat "/sys/fs/cgroup$(cut -d: -f3 "/proc/$child/cgroup")/cpu.weight")
node=$(cat $cgroup/pytasks-node/cpu.weight)
((node > task)) || fail "the node has the CPU weight $node, want more than a task's $task"

touch /usr/share/killed
kill -9 "$(systemctl show --value -p MainPID pytasks)"
eventually test ! -d "/proc/$child"
wait_ready
pytasks task watch "$id"
expect "$(api "/task/$id")" '*"ran again"*'
expect "$(systemctl show --value -p NRestarts pytasks)" 1
expect "$(failure report.main.hog --memory 128MiB)" '*"reason":"memory"*'
echo "systemd restarts the node; the running task's processes end, and it runs again (CPU weights: node $node, task $task)"
