# The drop-ins that docs/operate/deploy.md describes, and gossip on all interfaces. The GPU is a mock.
cat >/usr/local/bin/nvidia-modprobe <<'END'
#!/bin/sh
[ "$*" = '-u -c0' ] && for name in nvidia0 nvidiactl nvidia-uvm; do mknod -m 0666 /dev/$name c 1 3; done
END
chmod +x /usr/local/bin/nvidia-modprobe
documented 'install -d -o pytasks -g pytasks /srv/shared'
rm -f /srv/shared/file
drop_in PrivateDevices=no ReadWritePaths=/srv/shared Environment=PYTASKS_TASK_WRITE=/srv/shared \
	Environment=PYTASKS_GOSSIP=0.0.0.0:7946 Environment=PYTASKS_CLUSTER=0.0.0.0:7947
restart_node
rm /usr/local/bin/nvidia-modprobe

expect "$(call probe.main.append path=/srv/shared/file) $(call probe.main.append path=/srv/shared/file)" '1 2'
expect "$(call probe.main.interfaces)" '*"lo"*'
expect "$(call probe.main.open_gpu --gpu 1)" '"0"'
rm /dev/nvidia*
echo 'a shared folder, gossip on 0.0.0.0, network interfaces in a task, and a mock GPU after nvidia-modprobe'
