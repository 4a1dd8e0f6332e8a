# Builds and tries the packages of all platforms. For a pushed tag, it also attaches them to a draft release and
# publishes the Docker image. A manual run is a rehearsal, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel, windows-2025]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      # Some sources are symbolic links, and the served files must be the same everywhere.
      - run: git config --global core.symlinks true && git config --global core.autocrlf false
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.event_name == 'push'
        run: test "$GITHUB_REF_NAME" = "v$(tools/packaging/version)"
      - uses: actions/setup-python@v6
        with:
          python-version: "3.13"
      - uses: actions/setup-node@v5
        with:
          node-version: 24
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - if: runner.os == 'Linux'
        run: rustup target add "$(uname -m)-unknown-linux-musl"
      - name: Build all packages
        if: matrix.runner == 'ubuntu-24.04'
        run: make dist && rm dist/SHA256SUMS
      - name: Build the packages of this platform
        if: matrix.runner != 'ubuntu-24.04'
        run: pip install -r tools/packaging/requirements.txt && python tools/packaging/programs.py
      - name: Build the packages for musl
        if: matrix.runner == 'ubuntu-24.04-arm'
        run: python tools/packaging/programs.py --musl
      - name: Use the wheel
        run: |
          pip install --no-index --find-links dist kvwatch
          python -m sqlite3 app.db 'CREATE TABLE t(id INTEGER PRIMARY KEY)'
          python -m sqlite3 app.db 'INSERT INTO t VALUES(7)'
          kvwatch tail app.db --table t --once | grep '"id":7'
      - name: Use the npm packages
        run: |
          mkdir trial && cd trial
          ../tools/packaging/npm/pack .
          cp ../dist/kvwatch-cli-*.tgz .
          rm -f ./*-musl-*.tgz
          echo '{}' > package.json
          npm install --offline ./*.tgz
          npx --offline kvwatch tail ../app.db --table t --once | grep '"id":7'
      - name: Use the packages for musl on Alpine
        if: runner.os == 'Linux'
        run: |
          docker run --rm --volume "$PWD:/source" --workdir /tmp node:24-alpine sh -ec '
            npm install --offline /source/trial/kvwatch-[0-9]*.tgz /source/dist/kvwatch-cli-*-musl-*.tgz
            npx --offline kvwatch tail /source/app.db --table t --once' | grep '"id":7'
          docker run --rm --volume "$PWD:/source" python:3.13-alpine sh -ec '
            pip install --no-index --find-links /source/dist kvwatch
            kvwatch tail /source/app.db --table t --once' | grep '"id":7'
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  image:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: ubuntu-24.04, arch: amd64 }
          - { runner: ubuntu-24.04-arm, arch: arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build --tag kvwatch .
      - run: docker run --rm kvwatch --version
      - run: docker run --rm --entrypoint kvwatch-server kvwatch --version
      - run: docker save --output image.tar kvwatch
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.arch }}
          path: image.tar
          if-no-files-found: error

  # Only the jobs below may write, and a manual run skips them, even on a tag.
  draft:
    if: github.event_name == 'push'
    needs: [ci, build, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: dist-*
          merge-multiple: true
      - run: sha256sum kvwatch* > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' ./*
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  publish-image:
    if: github.event_name == 'push'
    needs: draft
    runs-on: ubuntu-24.04
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: image-*
      - run: echo "$TOKEN" | docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin
        env:
          TOKEN: ${{ github.token }}
      - name: Push both images, and join them under the version
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          version=${GITHUB_REF_NAME#v}
          for arch in amd64 arm64; do
            docker load --input "image-$arch/image.tar"
            docker tag kvwatch "$image:$version-$arch"
            docker push "$image:$version-$arch"
          done
          tags=(--tag "$image:$version")
          # A prerelease has a hyphen in its version.
          [[ $version = *-* ]] || tags+=(--tag "$image:latest")
          docker buildx imagetools create "${tags[@]}" "$image:$version-amd64" "$image:$version-arm64"
