#!/bin/sh
# Asks the node to save the folder $PYTASKS_CHECKPOINT, and waits until the cluster has it.
reply=${0%/*}/reply-$$
command -p rm -f "$reply"
command -p mkfifo -m 600 "$reply" || exit 1
exec 3<> "$reply"
echo $$ > "${0%/*}/requests" || exit 1
read -r answer <&3
[ "$answer" = saved ] && exit 0
printf 'pytasks: the checkpoint was not saved: %s\n' "$answer" >&2
exit 1
