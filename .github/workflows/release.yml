# Builds the release of a tag such as v1.2.3, and attaches it to a draft that a maintainer publishes.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  release:
    # The programs may need a glibc as new as that of the machine that builds them, so this is an old one.
    runs-on: ubuntu-22.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: tools/release.sh "${GITHUB_REF_NAME#v}" target/out
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file "changes/${GITHUB_REF_NAME#v}.md" target/out/*
        env:
          GH_TOKEN: ${{ github.token }}
