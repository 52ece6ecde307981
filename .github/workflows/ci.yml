# Runs the tests and the rest of the gate, for every push to main, every pull request and every release.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

# A new push to a pull request makes its earlier run pointless. Every other commit gets its own result.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests create namespaces.
    container: { image: "rust:1.100.1-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      # The Node.js and the Python of Debian 12 are too old for the tests.
      - uses: actions/setup-node@v6
        with: { node-version: 26, package-manager-cache: false }
      - uses: actions/setup-python@v6
        with: { python-version-file: .python-version }
      - run: .ci/run | tee /tmp/gate.log
      # Elsewhere a check that the machine cannot run is only listed. Here every check must run.
      - name: Fail if a check was skipped
        run: "! grep --after-context 20 '^These could not run here' /tmp/gate.log"
