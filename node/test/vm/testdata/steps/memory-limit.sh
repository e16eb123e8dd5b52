expect "$(journalctl --unit pytasks --output cat | grep 'memory of tasks' | tail -n 1)" '*"by":"cgroup"*'
expect "$(call probe.main.allocate megabytes=60 --memory 128MiB)" 60
expect "$(failure probe.main.allocate megabytes=200 --memory 128MiB)" '*"reason":"memory"*'
expect "$(failure report.main.hog --memory 128MiB)" '*"reason":"memory"*'
expect "$(systemctl show --value -p NRestarts pytasks)" 0
echo 'by cgroup: with 128 MiB, 60 MiB work; 200 MiB fail, also in a child with its own session'
