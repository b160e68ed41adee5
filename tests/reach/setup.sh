# shellcheck shell=bash
# What `coverage` and `mutants` share. The calling script changes to the repository's root.

# Both commands build in one directory, so the dependencies are built once.
place=$(realpath -m "${CARGO_TARGET_DIR:-target}")/reach

build() { "${CARGO:-cargo}" build --locked --target-dir "$place/build" --package "$1" || exit 2; }

# Prints the comment at the top of the calling script.
usage() { sed -n '2,/^[^#]/s/^# \?//p' "tests/reach/${0##*/}"; }

case ${1:-} in -h | --help) usage && exit ;; esac

# This program only parses and reports, so it needs no optimisation.
build_report_tool() { CARGO_PROFILE_DEV_OPT_LEVEL=0 build dkv-reach; }
