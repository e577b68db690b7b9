name: Scheduled checks
on:
  schedule:
    - cron: "17 2 * * 1,4"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo install --locked --debug --version 0.20.2 cargo-deny
      - run: cargo deny check advisories
  # Each check prints the seed or the input with which to repeat a failure.
  long-check:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        check: [simulators, fuzz]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo xtask release-check --only ${{ matrix.check }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.check }}
          path: |
            target/release-check
            fuzz/artifacts
