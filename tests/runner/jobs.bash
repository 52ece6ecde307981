# shellcheck shell=bash
# Sourced by scripts/test: one background job, and the list of skipped checks.

logs="$(mktemp -d)"
job=""

# beside FUNCTION: starts the function in a process group of its own, so that all of it can be ended.
beside() {
    set -m
    "$1" >"$logs/job" 2>&1 &
    job=$!
    set +m
}

# Waits for the job, prints its output and returns its exit code.
join() {
    local code=0
    wait "$job" || code=$?
    # A job that has failed may have left a part of it running.
    kill -- "-$job" 2>/dev/null || true
    job=""
    tee -a "$logs/all" <"$logs/job"
    return "$code"
}

clean_up() {
    [ -z "$job" ] || kill -- "-$job" 2>/dev/null || true
    rm -r "$logs"
}
trap clean_up EXIT

# Runs a command, and keeps its output for the list of what was skipped.
noted() {
    "$@" 2>&1 | tee -a "$logs/all"
}

list_skipped() {
    if grep -s --text --only-matching 'SKIPPED .*' "$logs/all" >"$logs/skipped"; then
        printf 'These could not run here:\n'
        sed 's/^SKIPPED/ /' "$logs/skipped" | cut -c 1-300
    fi
}
