# The gate is long, so updates come in groups.
version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /tests/fuzz, /tests/protogen]
    schedule:
      interval: weekly
    groups:
      crates:
        update-types: [minor, patch]
        # These write the stores on disk, so each update gets its own review.
        exclude-patterns: [redb, fjall, lsm-tree]
  - package-ecosystem: github-actions
    directories: [/, /.github/actions/install]
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
