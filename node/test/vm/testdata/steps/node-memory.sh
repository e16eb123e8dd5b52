# Like a container: one limit for the node and its tasks, and no cgroups below it.
drop_in Delegate= MemoryMax=400M OOMPolicy=kill
restart_node
node=$(systemctl show --value -p MainPID pytasks)
expect "$(failure probe.main.grow)" '*NodeMemory*'
expect "$(systemctl show --value -p MainPID pytasks)" "$node"
echo 'with MemoryMax=400M and no Delegate, a task that keeps growing fails, and the node goes on'
