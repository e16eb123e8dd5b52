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
          fetch-depth: 0 # the version comes from the tags
      - uses: actions/setup-go@v5
        with:
          go-version-file: go.mod
      - run: sudo .ci/install all
      - run: make test-all
      - run: make dist
      - run: gh release create "$GITHUB_REF_NAME" --generate-notes build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
