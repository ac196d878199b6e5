# Checked with actionlint, but it has never run: the project is not on GitHub yet.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version-file: crates/xtask/src/lint/javascript/package.json
      # It installs a prebuilt cargo-deny.
      - uses: mamba-org/setup-micromamba@v2
      - run: .github/in-debian bash .ci/run
