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
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
      - uses: actions/setup-go@v5
        with:
          # The newest patch release. go.mod names the oldest, which fails the check for vulnerabilities.
          go-version: 1.26.x
          check-latest: true
      - run: sudo .ci/install all
      - run: make test-all
      - run: make dist
      - run: gh release create "$GITHUB_REF_NAME" --generate-notes build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
