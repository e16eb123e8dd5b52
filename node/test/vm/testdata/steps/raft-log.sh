segment=$(find /var/lib/pytasks/cluster/raft -type f -size +0 -printf '%s %p\n' | sort -n | tail -n 1 | cut -d' ' -f2)
expect "$(call probe.main.touch_file "path=$segment" | tr -d ' \n"')" \
	'{read:denied,write:denied,truncate:denied,O_TRUNC:denied,remove:denied}'
[[ -s $segment ]] || fail "$segment is empty"
echo "a task cannot read, write, truncate or remove ${segment#/var/lib/pytasks/}"
