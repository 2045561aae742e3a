# A tag such as v0.5.0 drafts a release with an archive and an image file for each architecture. Nothing is pushed to a
# registry: load an image with `docker load`.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # The archives need the glibc of these systems, or a later one.
        include:
          - {runner: ubuntu-22.04, architecture: amd64}
          - {runner: ubuntu-22.04-arm, architecture: arm64}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the crate's version
        run: |
          if ! grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "::error::The tag $GITHUB_REF_NAME is not the version in Cargo.toml"
            exit 1
          fi
      - name: Install Rust
        run: |
          toolchain=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$toolchain" --profile minimal
          rustup default "$toolchain"
      - name: Build the archive
        run: .ci/release dist
      - name: Build the image
        shell: bash
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
        run: |
          version=${GITHUB_REF_NAME#v}
          file=trellis-$version-image-$ARCHITECTURE.tar.gz
          docker build --file deploy/Dockerfile --tag "trellis:$version" .
          docker run --rm "trellis:$version" --version
          cd dist
          docker save "trellis:$version" | gzip >"$file"
          sha256sum "$file" >"$file.sha256"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: dist/
          if-no-files-found: error

  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum --check ./*.sha256
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Trellis ${GITHUB_REF_NAME#v}" \
            --notes 'See CHANGELOG.md.' ./*.tar.gz ./*.sha256
