# Builds the release of a tag such as v1.2.3, and attaches it to a draft that a maintainer publishes.
name: release

on:
  push:
    tags: ["v[0-9]*"]

# Each job lists its own permissions. The job that can write to the repository runs no code that was built here.
permissions: {}

defaults:
  run:
    # With an explicit shell, a failure within a pipeline also fails the step.
    shell: bash

jobs:
  linux:
    # The programs are static, so they do not depend on the runner's glibc. One runner builds both architectures.
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install
      # Without these targets, tools/cross.sh would build the standard libraries from source.
      - run: rustup target add x86_64-unknown-linux-musl aarch64-unknown-linux-musl
      - run: tools/release.sh "${GITHUB_REF_NAME#v}" target/out
      - name: Install weft and run try.sh
        run: |
          sh target/out/install.sh --dir "$RUNNER_TEMP/bin" target/out
          tar -xzf target/out/weft-[0-9]*-linux-amd64.tar.gz -C "$RUNNER_TEMP/bin" --strip-components 1 --exclude '*/weft'
          "$RUNNER_TEMP/bin/try.sh" --once
      - uses: actions/upload-artifact@v4
        with:
          name: linux
          path: target/out
          if-no-files-found: error
          compression-level: 0

  linux-arm64:
    # The arm64 programs are cross-compiled. This job runs them on a real arm64 processor.
    needs: linux
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 15
    permissions: {}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: linux
          path: out
      - name: Install weft and run try.sh
        run: |
          sh out/install.sh --dir "$RUNNER_TEMP/bin" out
          tar -xzf out/weft-[0-9]*-linux-arm64.tar.gz -C "$RUNNER_TEMP/bin" --strip-components 1 --exclude '*/weft'
          "$RUNNER_TEMP/bin/try.sh" --once

  windows:
    # weft.exe is cross-compiled, and tested under Wine. This job runs it on Windows.
    needs: linux
    runs-on: windows-2025
    timeout-minutes: 60
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: linux
          path: out
      - name: Install the service and test it
        shell: powershell
        run: tests\windows.ps1 (Get-Item out\weft-*-windows-amd64.zip).FullName
      - run: rustup toolchain install
      - name: Run the tests of the platform layer
        run: cargo test --locked --package weft-base platform

  macos:
    # Linking needs Apple's SDK. This runner is arm64.
    runs-on: macos-15
    timeout-minutes: 120
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: tools/release-macos.sh "${GITHUB_REF_NAME#v}" target/out
      - name: Install weft and run try.sh
        run: |
          sh tools/install.sh --dir "$RUNNER_TEMP/bin" target/out
          tar -xzf target/out/weft-[0-9]*-darwin-arm64.tar.gz -C "$RUNNER_TEMP/bin" --strip-components 1 --exclude '*/weft'
          "$RUNNER_TEMP/bin/try.sh" --once
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: target/out
          if-no-files-found: error
          compression-level: 0

  draft:
    needs: [linux, linux-arm64, windows, macos]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          sparse-checkout: docs/src/releases
      # Each artifact gets its own folder, because both have a SHA256SUMS.
      - uses: actions/download-artifact@v4
        with:
          path: artifacts
      - name: Merge the files and their checksums
        run: |
          mkdir out
          sort -k 2 artifacts/*/SHA256SUMS >out/SHA256SUMS
          rm artifacts/*/SHA256SUMS
          mv artifacts/*/* out
          cd out
          sha256sum --check --strict SHA256SUMS
      - name: Make the links of the release notes absolute
        run: |
          guide=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/src
          sed "s|](\.\./|]($guide/|g" "docs/src/releases/${GITHUB_REF_NAME#v}.md" >notes.md
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md out/*
        env:
          GH_TOKEN: ${{ github.token }}
