# Runs the checks of every change. CONTRIBUTING.md describes the workflows.
name: checks

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      # The script needs root on Debian 12. Its tests create namespaces, cgroups, loop devices and FUSE mounts.
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns=host --shm-size=2g
      volumes:
        - /dev:/dev
    env:
      CAIRN_ETCD_DIR: /opt/etcd
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the clients' languages
        shell: bash
        run: |
          micromamba create -q -y -p /opt/languages -c conda-forge python=3.15 pip nodejs=26 openjdk=25 maven=3.10
          echo /opt/languages/bin >>"$GITHUB_PATH"
      # Debian and conda-forge have only etcd 3.4.
      - name: Download etcd
        shell: bash
        run: |
          mkdir "$CAIRN_ETCD_DIR"
          curl -fsSL "https://github.com/etcd-io/etcd/releases/download/v3.7.1/etcd-v3.7.1-linux-amd64.tar.gz" |
            tar -xz -C "$CAIRN_ETCD_DIR" --strip-components=1
      - run: .ci/run
