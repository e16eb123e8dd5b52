# The .deb and .rpm packages. deploy/dist.sh sets the variables.
name: pytasks
arch: ${ARCH}
platform: linux
version: ${VERSION}
section: net
priority: optional
maintainer: pytasks maintainers <maintainers@pytasks.invalid>
description: |
  Run typed functions on a cluster of identical nodes.
  One program per machine queues the calls, runs them on the least busy node,
  and gives the results back over REST. It needs no broker and no database.
license: MIT
overrides: # useradd for the service's user, and Python with venv for tasks and their requirements
  deb:
    depends: [passwd]
    recommends: [python3, python3-venv]
  rpm:
    depends: [/usr/sbin/useradd]
    recommends: [python3] # includes venv

contents:
  - src: ${BINARY}
    dst: /usr/bin/pytasks
    expand: true
    file_info: {mode: 0755}
  - src: deploy/package/pytasks-doctor
    dst: /usr/sbin/pytasks-doctor
    file_info: {mode: 0755}
  - src: deploy/pytasks.service
    dst: /usr/lib/systemd/system/pytasks.service
    file_info: {mode: 0644}
  - src: deploy/pytasks.yaml
    dst: /etc/pytasks/pytasks.yaml
    type: config|noreplace
    file_info: {mode: 0644}
  - src: LICENSE
    dst: /usr/share/doc/pytasks/copyright
    file_info: {mode: 0644}

scripts:
  postinstall: deploy/package/postinstall.sh
  preremove: deploy/package/preremove.sh
