# Builds the tarballs, the Debian packages and the image, and keeps them with the run. It publishes nothing.
name: packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # The static programs contain this system's glibc.
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The build reads the commit and its time from git.
      - name: Let root use the runner's checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      # This step installs the cross compiler and the tools of the training, and runs server/packaging/build-release.
      - run: .ci/full-step release
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
