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

# The times and the lists of tests of this run.
run_files=$(mktemp -d)

# run_step NAME: calls the function step_NAME, and records its times. In a shell of its own, a step is charged only for the
# processor time of its own children.
run_step() (
    "step_${1//-/_}"
    read -ra stat <"/proc/$BASHPID/stat"
    cpu_seconds=$(((stat[15] + stat[16]) / $(getconf CLK_TCK)))
    printf '%8d %8d  %s\n' $((SECONDS - step_began)) "$cpu_seconds" "$1$lane" >>"$run_files/steps"
)

# steps NAME...: runs each step and prints its duration. A failure ends the script.
steps() {
    for step in "$@"; do
        step_began=$SECONDS
        printf '\n== %s\n' "$step"
        run_step "$step"
        printf '== %s passed in %d s (%d s in total)\n' "$step" $((SECONDS - step_began)) "$SECONDS"
    done
    step=
}

# Ends a run that has passed, and prints where its time went.
print_times() {
    printf '\n%8s %8s  %s\n' seconds 'of CPU' step
    cat "$run_files/steps"
    if [ -s "$run_files/tests" ]; then
        printf '\n%8s  %s\n' seconds 'slowest tests'
        sort -nr "$run_files/tests" | sed -n 1,20p
    fi
    printf '\nall checks passed in %d s\n' "$SECONDS"
}

# start_background NAME...: runs steps at the lowest priority, so that they use only idle processors.
start_background() {
    # Job control gives the steps their own process group, which on_exit can stop.
    set -m
    (
        trap report_failure EXIT
        # A step that on_exit stops has not failed.
        trap 'step=; exit 143' TERM
        lane=' (in the background)'
        renice -n 19 -p "$BASHPID" >/dev/null
        steps "$@"
    ) </dev/null >"$out/background.log" 2>&1 &
    background=$!
    set +m
}

# Waits for the background steps and prints their output.
finish_background() {
    local status=0
    # They have nothing left to yield to, and would starve on a busy machine. Only root may raise a priority.
    renice -n 0 -g "$background" >/dev/null 2>&1 || true
    wait "$background" || status=$?
    background=
    cat "$out/background.log"
    return "$status"
}

report_failure() {
    [ -z "$step" ] || printf '== %s FAILED after %d s (seed %s)\n' "$step" $((SECONDS - step_began)) "$seed"
}

on_exit() {
    report_failure
    [ -z "$background" ] || kill -- "-$background" 2>/dev/null || true
    rm -rf "$run_files"
}
step='' background='' lane=''
trap on_exit EXIT

step_install() { .ci/install; }

# run_tier TIER: runs the tests that are marked #[ignore = "TIER"] against the optimised server. Each has its own process
# and a time limit.
run_tier() {
    local ignored names
    cargo test --locked --quiet --tests -- --list --ignored >"$run_files/list"
    mapfile -t ignored < <(sed -n 's/: test$//p' "$run_files/list")
    # That list has no reasons. The harness prints the reason when it is asked for an ignored test, and runs nothing.
    cargo test --locked --quiet --tests -- --format pretty --exact "${ignored[@]}" >"$run_files/reasons"
    [ "$(grep -c -E ' ignored, (gate|nightly)$' "$run_files/reasons")" = "${#ignored[@]}" ] ||
        fail "an ignored test is in no tier: $(grep ' ignored' "$run_files/reasons" | grep -v -E '(gate|nightly)$')"
    mapfile -t names < <(sed -n "s/^test \(.*\) \.\.\. ignored, $1\$/\1/p" "$run_files/reasons")
    [ "${#names[@]}" -gt 0 ] || fail "the tier $1 has no test"

    TEST_SERVER=$(realpath "$out/$server/dkv") PROPTEST_RNG_SEED=$seed .tools/nextest/bin/cargo-nextest nextest run --locked \
        --config-file .cargo/nextest.toml --run-ignored only -- --exact "${names[@]}" 2>&1 | tee "$run_files/tier"
    # A line of nextest reads `PASS [ 1.234s] (1/9) BINARY NAME`.
    awk '$1 ~ /^(PASS|LEAK)$/ { sub(/^[^[]*\[ */, ""); printf "%8d  %s\n", $1, $NF }' "$run_files/tier" >>"$run_files/tests"
}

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
