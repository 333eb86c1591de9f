# Runs .ci/run for every push to a branch and every pull request. The other workflows call this one.
name: check

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      steps:
        description: A step or a group, such as `long`. Run it with new seeds instead of the usual steps
        type: string
        default: ""
      packages:
        description: The artifact with a release's files. Run the end-to-end tests on its programs instead of the usual steps
        type: string
        default: ""

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ inputs.steps }}-${{ inputs.packages }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (inputs.steps || inputs.packages) && 300 || 90 }}
    # In CI a skipped check fails the run. The tests need Debian's packages, and root for network namespaces, mounts and
    # /dev/net/tun. The runner offers neither, so they run in a privileged container. --init reaps killed processes.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # scripts/released.sh builds the latest release from its commit.
          fetch-depth: 0
          persist-credentials: false
      - name: Install system packages
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends iproute2 libclang-dev procps python3-venv systemd zstd
      - uses: actions/setup-node@v5
        with:
          node-version: 26
          package-manager-cache: false
      # scripts/tool.sh installs cargo-deny, actionlint, Helm and Kubernetes with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/meshkit
            /usr/local/cargo/registry
          key: meshkit-${{ runner.arch }}-${{ hashFiles('Cargo.*', 'rust-toolchain.toml', '.cargo/config.toml', 'scripts/released.sh', 'scripts/tool.sh', 'scripts/clients/*.txt', 'console/package-lock.json') }}
          restore-keys: meshkit-${{ runner.arch }}-
      - if: ${{ !inputs.steps && !inputs.packages }}
        run: .ci/run
      # A seed of its own makes every step run, with cases that no developer has tried. A wrong report of the mesh is
      # then listed, and does not fail the run.
      - if: ${{ inputs.steps }}
        env:
          STEPS: ${{ inputs.steps }}
        run: MESHKIT_LONG_SEED=$(date +%s) .ci/run "$STEPS"
      - if: ${{ inputs.packages }}
        uses: actions/download-artifact@v4
        with:
          name: ${{ inputs.packages }}
          path: target/packages
      - if: ${{ inputs.packages }}
        run: scripts/package/e2e.sh target/packages
