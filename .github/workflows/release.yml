# For a tag such as v0.6.0, runs the checks, builds the files of docs/operating/install.md, and tests their programs.
# It attaches the files to the run, and publishes nothing.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/check.yml

  long:
    uses: ./.github/workflows/check.yml
    with:
      steps: long

  benchmarks:
    uses: ./.github/workflows/check.yml
    with:
      steps: benchmarks

  package:
    needs: [check, long, benchmarks]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The programs must link to Debian 12's libraries, which the image has. Buildah needs the privileges.
    # This job restores no cache, so that the files depend only on the tagged commit.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    env:
      BUILDAH_ISOLATION: chroot
      STORAGE_DRIVER: vfs
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version in Cargo.toml
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install system packages and the base image
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends buildah dpkg-dev libclang-dev python3-venv
          buildah pull docker.io/library/debian:12-slim
      - run: scripts/package.sh --base docker.io/library/debian:12-slim
      - name: Check that the image was built, and the checksums
        working-directory: target/packages
        run: |
          ls meshkit-*-image.tar
          sha256sum --check SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: meshkit-${{ github.ref_name }}
          path: target/packages
          if-no-files-found: error

  # The other checks run development builds, which are compiled with other options.
  packaged-programs:
    needs: package
    uses: ./.github/workflows/check.yml
    with:
      packages: meshkit-${{ github.ref_name }}
