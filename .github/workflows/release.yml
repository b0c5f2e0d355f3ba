# On a version's tag, builds the packages and the image for x86-64 and Arm, and publishes them.
# Only the last job can write, and it runs no code of the repository or of its dependencies.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions: {}

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}

defaults:
  run:
    shell: bash

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with Cargo.toml and the changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          grep -qxF "version = \"$version\"" Cargo.toml || { echo "::error::Cargo.toml does not have the version $version"; exit 1; }
          grep -q "^## $version " CHANGELOG.md || { echo "::error::CHANGELOG.md has no section $version"; exit 1; }

  packages:
    needs: version
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    # The packages need this system's C library, or a newer one.
    container: rust:1.95-bookworm
    env:
      # Arm kernels have pages of 4, 16 or 64 KiB. jemalloc aborts on larger pages than it was built for.
      AARCH64_UNKNOWN_LINUX_GNU_JEMALLOC_SYS_WITH_LG_PAGE: 16
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Let git read a checkout that the runner's user owns
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update -q && apt-get install -y -q --no-install-recommends dpkg-dev perl python3
      - run: scripts/package
      - name: Install the .deb, and start the demo
        run: |
          apt-get install -y -q ./target/dist/*.deb
          cd "$(mktemp -d)"
          holdfast up --demo &
          curl -fsS --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:7070/readyz
          kill $!
          wait $!
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.architecture }}
          path: |
            target/dist/*.deb
            target/dist/*.tar.gz
          if-no-files-found: error
          retention-days: 7

  image:
    needs: version
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build
        run: |
          docker build -f examples/container/Containerfile -t "holdfast:$ARCHITECTURE" \
            --build-arg "HOLDFAST_COMMIT=$(git rev-parse --short=7 HEAD)" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: Start it
        run: |
          docker run -d --name holdfast -e "HOLDFAST_TOKEN=$(openssl rand -hex 32)" "holdfast:$ARCHITECTURE"
          docker exec holdfast curl -fsS --retry 60 --retry-delay 1 --retry-all-errors http://127.0.0.1:7070/readyz ||
            { docker logs holdfast; exit 1; }
          docker rm -f holdfast
      - run: docker save -o "$ARCHITECTURE.tar" "holdfast:$ARCHITECTURE"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.architecture }}
          path: ${{ matrix.architecture }}.tar
          if-no-files-found: error
          retention-days: 7

  publish:
    needs: [packages, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: packages-*
          path: packages
          merge-multiple: true
      - uses: actions/download-artifact@v5
        with:
          pattern: image-*
          path: images
          merge-multiple: true
      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for architecture in amd64 arm64; do
            docker load -i "images/$architecture.tar"
            docker tag "holdfast:$architecture" "$image-$architecture"
            docker push "$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          echo "IMAGE=$image" >>"$GITHUB_ENV"
      - name: Publish the packages
        working-directory: packages
        run: |
          sha256sum -- *.deb *.tar.gz >SHA256SUMS
          changes=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "holdfast ${GITHUB_REF_NAME#v}" \
            --notes "Read the [changelog]($changes) before you upgrade. The image is \`$IMAGE\`." ./*
