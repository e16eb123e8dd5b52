#!/bin/sh
set -e
id -un >name
chown "$(id -u)" name # as tar and cp -p do
echo "\"$(cat name)\""
