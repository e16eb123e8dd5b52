#!/bin/sh
setsid dd if=/dev/zero of=/dev/null bs=200M count=1 &
wait
echo null
