# Runs the demo and the tests on Ubuntu, and tries public registries once a week. Every make command runs as the
# runner's ordinary user, and sudo is used only to allow user namespaces.
#
# This workflow has been checked with actionlint, but it has not run on GitHub or on any other Ubuntu host.
name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash # with this setting, a pipeline fails if any of its commands does

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # some tests run earlier releases from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Install knarr
        run: make .venv/knarr
      - name: Load knarr's AppArmor profile, as a user of Ubuntu would
        run: |
          .venv/bin/ctl doctor --apparmor-profile | sudo tee /etc/apparmor.d/knarr
          sudo apparmor_parser -r /etc/apparmor.d/knarr
      - name: Run the demo
        run: make demo
        env:
          KNARR_TEST_STRICT: "1" # the demo fails instead of falling back to simulated nodes
      - name: Allow the user namespaces of the tests, which knarr's profile does not cover
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Run the tests
        run: make test

  online:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - name: Allow user namespaces
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - name: Pull and run images from public registries
        run: make test-online
