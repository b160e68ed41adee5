# shellcheck shell=bash
# The step runner, and the checks that .ci/run and .ci/nightly run at different sizes.
# The calling script changes to the repository's root and sets `seed`, and `server` to the folder of a profile.
: "${seed:?}" "${server:?}"

export CI=true CARGO_TERM_COLOR=never
export MIMALLOC_ALLOW_LARGE_OS_PAGES=1
export PATH=$PWD/.tools/etcd/bin:$PATH

out=${CARGO_TARGET_DIR:-target}
mkdir -p "$out"

# These programs have all assertions enabled.
dkv() { "$out/$server/dkv" "$@"; }
model() { "$out/debug/dkv-models" "$@"; }
conform() { "$out/debug/conform" "$@"; }

fail() {
    echo "$*" >&2
    exit 1
}

# steps NAME...: calls the function step_NAME for each name and prints its duration. A failure ends the script.
steps() {
    for step in "$@"; do
        step_began=$SECONDS
        printf '\n== %s\n' "$step"
        "step_${step//-/_}"
        printf '== %s passed in %d s (%d s in total)\n' "$step" $((SECONDS - step_began)) "$SECONDS"
    done
    step=
}

# start_background NAME...: runs steps at the lowest priority, so that they use only idle processors.
start_background() {
    # Job control gives the steps their own process group, which on_exit can stop.
    set -m
    (
        trap on_exit EXIT
        renice -n 19 -p "$BASHPID" >/dev/null
        steps "$@"
    ) </dev/null >"$out/background.log" 2>&1 &
    background=$!
    set +m
}

# Waits for the background steps and prints their output.
finish_background() {
    local status=0
    wait "$background" || status=$?
    background=
    cat "$out/background.log"
    return "$status"
}

on_exit() {
    [ -z "$step" ] || printf '== %s FAILED after %d s (seed %s)\n' "$step" $((SECONDS - step_began)) "$seed"
    [ -z "$background" ] || kill -- "-$background" 2>/dev/null || true
}
step='' background=''
trap on_exit EXIT

step_install() { .ci/install; }

# record_torture MINUTES: injects faults into real processes, one for each engine, which record their steps.
record_torture() {
    rm -rf "$out/torture"
    dkv torture --seed "$seed" --minutes "$1" --engine memory,redb,fjall --record --out "$out/torture"
}

# Replays the recordings of record_torture one by one, then together under the cluster's invariants.
step_replay() {
    local recording recordings=("$out"/torture/recordings/*.rec)
    for recording in "${recordings[@]}"; do
        dkv replay "$recording"
    done
    dkv replay "${recordings[@]}" | tee "$out/torture/together.txt"
    awk '/ depend on unrecorded messages/ { left += $3 }
         / steps cluster-wide / { checked = $5 }
         END { exit checked <= left }' "$out/torture/together.txt" ||
        fail "the joint replay left out most of the steps"
    # Explores every possible order of the last steps. Exit status 3 means that there were too many orders.
    model replay "${recordings[@]}" || [ $? = 3 ]
}
