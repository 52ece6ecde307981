# A tag such as v1.2.3 runs the tests, builds and tests all packages, and attaches them to a draft release. If the
# variable REGISTRY is set, it also pushes the image and the chart. See docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    # The tests and the trials create namespaces.
    container: { image: "rust:1.95.0-bookworm", options: --privileged --init }
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - name: Compare the tag with the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: .ci/run

  packages:
    runs-on: ubuntu-24.04
    container: { image: "rust:1.95.0-bookworm", options: --privileged --init }
    strategy:
      matrix:
        arch: [x86_64, aarch64, armv7]
    env:
      MAINTAINER: ${{ vars.MAINTAINER }}
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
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
    permissions:
      contents: write
      packages: write
    env:
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v5
        with: { merge-multiple: true, path: dist }
      - name: Log in to the registry
        if: env.REGISTRY != ''
        run: |
          skopeo login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
          helm registry login --username "$LOGIN" --password-stdin "${REGISTRY%%/*}" <<<"$PASSWORD"
        env:
          LOGIN: ${{ vars.REGISTRY_USER || github.actor }}
          # The workflow's own token goes to a registry only if the owner has asked for that.
          PASSWORD: ${{ vars.REGISTRY_USES_GITHUB_TOKEN == 'true' && github.token || secrets.REGISTRY_PASSWORD }}
      - run: packaging/publish "$REGISTRY"
      - run: cd dist && sha256sum flockmq* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." dist/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
