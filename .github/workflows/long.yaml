# Runs each part of `scripts/test --long` as a job of its own, once a week and on request (docs/internals/testing.md).
name: Long tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          parts=$(scripts/test --parts)
          echo "parts=$(jq --raw-input --null-input --compact-output '[inputs]' <<<"$parts")" >>"$GITHUB_OUTPUT"

  test:
    needs: parts
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.parts) }}
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # The parts create network namespaces, loop devices, cgroups and containers.
      options: --init --privileged --cgroupns=host
      # Loop devices that are created later exist only in the /dev of the host.
      volumes: ["/dev:/dev"]
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      # scripts/test installs the other programs that it needs. It leaves out those for containers, since containerd starts a service.
      - run: |
          apt-get update
          apt-get install --yes --no-install-recommends buildah conntrack containerd containernetworking-plugins debootstrap iptables runc
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      # In cgroup v2, only the root cgroup can have both processes and children with a memory limit.
      - run: |
          echo $$ >/sys/fs/cgroup/cgroup.procs
          .ci/run --long "$PART"
        env:
          PART: ${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.part }}
          path: |
            target/nemesis
            target/fuzz/*-crash-*
          if-no-files-found: ignore
