"""A Linux guest under QEMU's emulation, for tests that need a kernel of their own. It knows nothing about dkv.

| module | job |
|---|---|
| `host` | finds the programs of `.ci/install-guest`, and gives the test its own network |
| `image` | builds the kernel, the initial RAM disk and the root disk |
| `disk` | a data disk whose cache loses power |
| `machine` | boots the guest, runs commands in it, and ends it |
| `system` | a guest with systemd, its volumes, and further machines inside it |
| `containers` | builds and reads the archives of container images |
| `control_plane` | Kubernetes' control plane and DNS, which run on the host |
| `node` | makes the guest a node of that control plane |
"""
