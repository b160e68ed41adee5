name: etcd
description: Installs a release of etcd, because .ci/install finds a recent one only on Debian.
runs:
  using: composite
  steps:
    - shell: bash
      env:
        GH_TOKEN: ${{ github.token }}
      run: |
        gh release download v3.5.30 --repo etcd-io/etcd --pattern '*-linux-amd64.tar.gz' --output - |
          sudo tar -xz -C /usr/local/bin --strip-components 1 --wildcards '*/etcd' '*/etcdctl'
