# Publishes a release for each tag such as v1.2.0: archives, packages and checksums of `make dist`.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
jobs:
  release:
    runs-on: ubuntu-latest
    # .ci/install names the packages of Debian 12. The tests make namespaces, mount disks and leave orphans to init.
    container:
      image: debian:12
      options: --privileged --init
      volumes: [/tmp] # a real file system instead of an overlay
    steps:
      - name: Install what the actions need
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates gh git
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
      - uses: actions/setup-go@v5
        with:
          go-version: 1.26.x
          check-latest: true # make dist needs at least the toolchain of go.mod
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/install all
      - run: make test-all
      - run: make dist
      - run: gh release create "$GITHUB_REF_NAME" --generate-notes build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
