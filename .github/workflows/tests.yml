# The tests on all three systems. docs/reference/platforms.md says what is promised for each.
name: tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  tests:
    name: ${{ matrix.system }}
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        include:
          - system: ubuntu-latest
            selection: --workspace
          # The benchmarks and fault tests observe processes through Linux's /proc.
          - system: macos-latest
            selection: ""
          - system: windows-latest
            selection: -p flotilla --no-default-features --test engine
    defaults:
      run:
        shell: bash
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v5
      - run: rustup toolchain install stable --profile minimal --no-self-update
      - run: |
          if [ "$RUNNER_OS" = macOS ]; then ulimit -n 10240; fi
          cargo +stable test --locked --no-fail-fast ${{ matrix.selection }}
