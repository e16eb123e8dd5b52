#!/bin/sh
# Does what steps.py does, as a command.
set -eu
step=$(cat "$PYTASKS_CHECKPOINT/step" 2> /dev/null || echo 0)
while [ "$step" -lt "$2" ]; do
  yes "$step" | head -n 1000
  echo "$step" >> notes
  echo half-written > "$PYTASKS_CHECKPOINT/step"
  printf '%s ' "$step@$PYTASKS_NODE" >> "$1/command"
  until [ -e "$1/$step" ]; do
    [ ! -e "$PYTASKS_STOPPING" ] || exit 75
    sleep 0.05
  done
  step=$((step + 1))
  echo "$step" > "$PYTASKS_CHECKPOINT/step"
  "$PYTASKS_SAVE"
done
