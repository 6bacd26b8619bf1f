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
      image: rust:1.95-bookworm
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
