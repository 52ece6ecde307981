# A tag such as v1.2.3 runs the tests, builds and tests all packages, and attaches them to a draft release. If the
# variable REGISTRY is set, it also pushes the image and the chart. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

# In a container, the default is sh.
defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - name: Compare the tag with the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

  test:
    needs: version
    uses: ./.github/workflows/ci.yml

  packages:
    needs: version
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The trials create namespaces.
    container: { image: "rust:1.100.1-bookworm", options: --privileged --init }
    strategy:
      matrix:
        arch: [x86_64, aarch64, armv7]
    env:
      MAINTAINER: ${{ vars.MAINTAINER }}
      # The files in the packages get the commit's date. Git reads it only if it may trust another user's checkout.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      # The linter of the Dockerfiles needs it.
      - uses: actions/setup-node@v6
        with: { node-version: 26, package-manager-cache: false }
      - run: packaging/make --arch ${{ matrix.arch }}
      - run: packaging/try --arch ${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: dist/
          if-no-files-found: error

  publish:
    needs: [test, packages]
    runs-on: ubuntu-24.04
    # The same system as the other jobs, so that nothing depends on the tools that a runner happens to have.
    container: { image: "rust:1.100.1-bookworm" }
    permissions:
      contents: write
      packages: write
      # The attestations need these two.
      id-token: write
      attestations: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v5
        with: { merge-multiple: true, path: dist }
      - uses: azure/setup-helm@v5
        with: { version: v4.2.0 }
      - run: apt-get update -qq && apt-get install -y -qq --no-install-recommends gh jq skopeo
        env:
          DEBIAN_FRONTEND: noninteractive
      - name: Log in to the registry
        if: env.REGISTRY != ''
        run: |
          skopeo login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          helm registry login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
        env:
          LOGIN: ${{ vars.REGISTRY_USER || github.actor }}
          # The workflow's own token goes to a registry only if the owner has asked for that.
          PASSWORD: ${{ vars.REGISTRY_USES_GITHUB_TOKEN == 'true' && github.token || secrets.REGISTRY_PASSWORD }}
      - id: publish
        run: packaging/publish --complete "$REGISTRY"
      - name: Attest the provenance of the files
        if: vars.ATTEST != 'false'
        uses: actions/attest@v4
        with: { subject-checksums: dist/SHA256SUMS }
      - name: Attest the provenance of the image
        if: vars.ATTEST != 'false' && env.REGISTRY != ''
        uses: actions/attest@v4
        with:
          subject-name: ${{ env.REGISTRY }}/flockmq
          subject-digest: ${{ steps.publish.outputs.digest }}
      - name: Create the draft release
        run: |
          if [[ "$GITHUB_REF_NAME" == *-* ]]; then prerelease=true; else prerelease=false; fi
          gh release create "$GITHUB_REF_NAME" --draft --prerelease="$prerelease" --verify-tag --notes "See CHANGELOG.md." dist/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
