#!/bin/sh
set -e
umask 022
printf x >>"$1"
wc -c <"$1"
