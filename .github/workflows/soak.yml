# Checked with actionlint, but it has never run: the project is not on GitHub yet.
name: soak

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  soak:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        part: [seeds, nemesis, upgrade, mutants, fuzz, slow, lab, growth, docker, servers, tools, public, slurm, packages, vm]
    steps:
      - uses: actions/checkout@v5
        with:
          # The part `upgrade` builds each release.
          fetch-depth: 0
      # The parts `tools`, `public` and `packages` install programs from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
      - run: .github/in-debian cargo xtask soak ${{ matrix.part }}
