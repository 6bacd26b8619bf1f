# Runs .ci/run for every change (docs/CONTRIBUTING.md).
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests compare with the Redis 7.0 of Debian 12. They install it and their other programs with apt, as the container's root.
    container:
      image: rust:1.100-bookworm
      # The init process reaps the children of processes that the tests kill.
      options: --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to another user than the container's root, and one comparison takes its seed from the commit.
      - run: git config --global --add safe.directory "$PWD"
      # Programs that Debian 12 lacks, such as Valkey, Redis 8 and actionlint, come from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  # The quick tests on ARM. Their programs all come from Debian.
  linux-arm:
    runs-on: ubuntu-24.04-arm
    container:
      image: rust:1.100-bookworm
      options: --init
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/test

  # `annulet dev` starts, and the client's first example runs against it.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: cargo build --locked --bin annulet --example quick_start
      - run: |
          target/debug/annulet dev --port 8001 &
          target/debug/annulet status --namenode 127.0.0.1:8000 --wait --members 3
          target/debug/examples/quick_start redis://127.0.0.1:8001

  windows:
    runs-on: windows-2025
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default 1.100
      - run: cargo build --locked --package annulet-client --examples
