name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
defaults:
  run:
    shell: bash
jobs:
  # This job runs the code of dependencies, so it has no right to publish. The container is that of ci.yml.
  build:
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/install
      - run: .ci/install release
      - run: rustup target add aarch64-unknown-linux-gnu
      - run: .ci/release --image "ghcr.io/${GITHUB_REPOSITORY,,}" "$GITHUB_REF"
      - run: .ci/check-release target/dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: target/dist
      - name: Push the images
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$GH_TOKEN"
          .ci/push-images target/dist | tee target/pushed
      # This comes last, because the chart in the release points at the image.
      - name: Create the release
        run: |
          awk -v heading="## ${GITHUB_REF_NAME#v}" '/^## / { on = $0 == heading; next } on' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" >target/notes.md
          sed 's/^pushed/\nImage:/' target/pushed >>target/notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/notes.md \
            --prerelease=${{ contains(github.ref_name, '-') }} target/dist/*
