name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  # One job chooses the seed, so that jobs which start after midnight use the same one.
  seed:
    runs-on: ubuntu-latest
    outputs:
      seed: ${{ steps.choose.outputs.seed }}
    steps:
      - id: choose
        run: echo "seed=$(date -u +%Y%m%d)000000" >>"$GITHUB_OUTPUT"

  # The containers are those of ci.yml.
  sharded:
    needs: seed
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        step: [deep, bugs, simulation]
        shard: [1, 2, 3, 4]
    env:
      DKV_SEED: ${{ needs.seed.outputs.seed }}
      DKV_SHARD: ${{ matrix.shard }}/4
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/install
      - run: .ci/nightly ${{ matrix.step }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: reports-${{ matrix.step }}-${{ matrix.shard }}
          path: target/reports
          overwrite: true

  merge:
    needs: sharded
    if: ${{ !cancelled() }}
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          pattern: reports-*
          path: target/reports
          merge-multiple: true
      - uses: ./.github/actions/install
      - run: .ci/nightly merge

  unsharded:
    needs: seed
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      options: --init --privileged
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        step: [tests, nightly-tests, without-tools, coverage, widen, random-walks, simulation-conformance, etcd, auth, generators, patroni, torture, engines, power-cuts, memory, shards, shard-torture, repair-torture, progress-torture, links, region-torture, takeover-torture, kubernetes-on-disk, upgrade, cpu, package, example, large, planted, mutants, reach, mutant-sample, release, systemd, chart, static-pod]
    env:
      DKV_SEED: ${{ needs.seed.outputs.seed }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The steps mutants, upgrade and cpu need earlier commits.
          fetch-depth: 0
      - uses: ./.github/actions/install
      - run: .ci/nightly ${{ matrix.step }}
