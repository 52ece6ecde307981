# shellcheck shell=bash disable=SC2154 # scripts/test sets root, features and logs.
# Sourced by scripts/test: the quick tier and the gate. The gate runs exactly the tests that the quick tier leaves out.
#
# Tests of real processes and fault cells mostly wait for timers. So they run beside the work that only computes, and
# that work has the lowest priority.

target="${CARGO_TARGET_DIR:-$root/target}"
# The test binaries that the quick tier runs in full.
quick_binaries=(conformance commands)
# The unit tests that need redis-server or openssl.
unit_tests_with_servers=(server_tests:: tests::persistence::redis:: that_openssl_prints)

# Each group of tests runs while the next one is built, and the groups that run longest come first.
quick() {
    local other_crates
    measured "build the binary and its tests" \
        build_binaries --package flockmq --lib --test flock "${quick_binaries[@]/#/--test=}"
    find_guarantee_tests
    beside test_guarantees
    beside test_root_package
    # Naming the root package too keeps the features of all crates the same.
    measured "build the unit tests of cluster" build_binaries --lib --package flockmq --package flockmq-cluster
    join test_root_package
    beside unit_tests cluster lib:flockmq_cluster
    measured "build the other unit tests" build_binaries --lib
    mapfile -t other_crates < <(binaries_except 'test:.*' lib:flockmq lib:flockmq_cluster)
    join test_guarantees
    noted unit_tests "the other crates" "${other_crates[@]}"
    join unit_tests
}

gate() {
    beside set_up
    build_tests
    build_fault_harness
    # This is the last use of cargo in the foreground, so nothing waits for the lock of the job's builds.
    documentation_examples
    beside compute
    join set_up
    # The lints need the tools that are now installed.
    touch "$logs/is-set-up"
    short_tests
    remaining_tests
    faults
    join compute
}

gate_tests() {
    noted set_up
    build_tests
    documentation_examples
    short_tests
    remaining_tests
}

gate_faults() {
    measured "build" build_program
    build_fault_harness
    faults
}

gate_lints() {
    noted set_up
    noted lints
}

gate_simulations() {
    build_simulation
    simulations
}

# unit_tests DESCRIPTION BINARY...
unit_tests() {
    measured "unit tests of $1" run_tests "${@:2}" -- "${unit_tests_with_servers[@]/#/--skip=}"
}

test_root_package() {
    measured "MQTT conformance and the CLI" run_tests "${quick_binaries[@]/#/test:}"
    unit_tests "the root package" lib:flockmq
}

# Sets guarantee_tests to the first test of each promise in docs/guarantees.toml, unless that is a unit test.
find_guarantee_tests() {
    run_binary test:flock --list >"$logs/listed"
    mapfile -t guarantee_tests < <(awk -F '"' '
        NR == FNR && /^tests = / { is_wanted = 1 }
        NR == FNR && is_wanted && NF > 1 { first[$2]; is_wanted = 0 }
        NR != FNR && sub(/: test$/, "") { name = $0; sub(/.*::/, "", name); if (name in first) print }
    ' docs/guarantees.toml "$logs/listed")
    [ "${#guarantee_tests[@]}" -gt 0 ] || fail "docs/guarantees.toml names no test of tests/flock"
}

test_guarantees() {
    # Makes a test fail if it needs network namespaces or skips itself, also when root runs it.
    export TESTS_WITHOUT_ROOT=1
    measured "a multi-node test for each guarantee" run_tests test:flock -- --exact "${guarantee_tests[@]}"
}

set_up() {
    measured "format" cargo fmt --all --check
    measured "set up the tests" scripts/setup-tests
    measured "lints of scripts" scripts/lint-scripts
}

build_tests() {
    measured "build the tests" build_binaries
    find_guarantee_tests
}

documentation_examples() {
    measured "examples in the documentation" cargo test "${features[@]}" --doc
}

short_tests() {
    local libraries
    mapfile -t libraries < <(binaries_except 'test:.*' 'bin:.*')
    noted measured "unit tests with servers" run_tests "${libraries[@]}" -- "${unit_tests_with_servers[@]}"
    measured "tests of the Python harness" env FLOCKMQ="$target/debug/flockmq" tests/system/run harness
    noted measured "the recorded API and CLI, and the replies to viewers" env FLOCKMQ="$target/debug/flockmq" \
        python3 -m unittest tests.api.test_recordings tests.api.test_viewers
    measured "tests of the test runners" python3 -m unittest tests.runner.test_runner tests.runner.test_binaries
}

remaining_tests() {
    local binaries
    mapfile -t binaries < <(binaries_except 'lib:.*' "${quick_binaries[@]/#/test:}")
    noted measured "tests" run_tests "${binaries[@]}" -- --exact "${guarantee_tests[@]/#/--skip=}"
}

build_fault_harness() {
    measured "checks of the fault harness" cargo test --locked --quiet --package flockmq-jepsen
    measured "build the fault harness" cargo build --locked --quiet --package flockmq-jepsen --examples
}

faults() {
    # The harness is named, because building it would wait for the lock of cargo.
    export FLOCKMQ="$target/debug/flockmq" JEPSEN="$target/debug/examples/jepsen"
    noted measured "the Debian package" try_debian_package
    noted measured "promises under fault" jepsen/run ci --jobs 3 --idle-lock "$logs/computing"
}

try_debian_package() {
    if ! command -v dpkg-deb >/dev/null || ! unshare --mount --net --pid --fork --mount-proc true 2>/dev/null; then
        echo "SKIPPED the Debian package: it needs dpkg, and root with the right to create namespaces"
        return
    fi
    packaging/make --fast --dist "$target/dist" deb --program "$FLOCKMQ" && packaging/try --dist "$target/dist" deb
}

compute() {
    renice -n 19 -p "$BASHPID" >/dev/null
    # The fault harness waits for this lock before it reruns a cell alone.
    exec 9>"$logs/computing"
    flock 9
    build_simulation
    # Neither the simulations nor the lints keep two cores busy on their own.
    simulations &
    until [ -e "$logs/is-set-up" ]; do sleep 1; done
    lints
    wait "$!"
}

build_simulation() {
    # These crates are compiled again for the simulation anyway. Below level 2, rustc shares generic functions between
    # crates instead of inlining them, and the runs take twice as long. The assertions stay on.
    local crate setting optimised=()
    for crate in mqtt runtime auth storage cluster broker server sim; do
        for setting in opt-level=2 codegen-units=1; do
            optimised+=(--config "profile.dev.package.flockmq-$crate.$setting")
        done
    done
    measured "build the simulation" \
        cargo build --locked --quiet "${optimised[@]}" --package flockmq-sim --example flockmq-sim
    # The simulator is named, because cargo would wait for the lints.
    export FLOCKMQ_SIM="$target/debug/examples/flockmq-sim"
}

simulations() {
    measured "the work for a paced message" "$FLOCKMQ_SIM" --paced benches/paced.json
    measured "simulation" "$FLOCKMQ_SIM" --seeds 0..300
    measured "simulation with a stranger's Clean Start beside late messages" "$FLOCKMQ_SIM" --seeds 411
    measured "simulation with a link that reopens during a claim" "$FLOCKMQ_SIM" --seeds 806
    measured "simulation with copies" "$FLOCKMQ_SIM" --copies --seeds 0..60
    measured "simulation in Raft mode" "$FLOCKMQ_SIM" --raft --seeds 0..40
    measured "simulation with a stream" "$FLOCKMQ_SIM" --streams --seeds 0..20
    measured "simulation with long queues" "$FLOCKMQ_SIM" --long-queues --seeds 0..6 --twice
    measured "simulation with partitions" "$FLOCKMQ_SIM" --partitions --seeds 0..9
    measured "simulation with power cuts" "$FLOCKMQ_SIM" --power-cuts --seeds 0..12
    measured "simulation with replaced machines" "$FLOCKMQ_SIM" --replacements --seeds 0..3
    measured "simulation with a damaged store" "$FLOCKMQ_SIM" --one-fault --fault damage --seeds 0..6
    measured "quiet simulation" "$FLOCKMQ_SIM" --quiet --seeds 0..39
    measured "simulation with one fault" "$FLOCKMQ_SIM" --one-fault --seeds 0..51
    measured "simulation with one fault in Raft mode" "$FLOCKMQ_SIM" --one-fault --raft --seeds 0..17 --twice
    measured "simulation with a cut-off node" "$FLOCKMQ_SIM" --one-fault --cuts --seeds 0..10
    measured "simulation with a cut-off node in Raft mode" "$FLOCKMQ_SIM" --one-fault --cuts --raft --seeds 0..4
    measured "simulation with a claim that outlasts a pause" "$FLOCKMQ_SIM" --one-fault --cuts --fault starve --seeds 2277
    measured "simulation with a deaf node that blames a peer" "$FLOCKMQ_SIM" --one-fault --cuts --raft --fault deaf --seeds 97
    measured "simulation with refused dials" "$FLOCKMQ_SIM" --one-fault --refusals --seeds 0..10
    measured "simulation with a rejecting firewall" "$FLOCKMQ_SIM" --one-fault --refusals --cuts --seeds 0..5
    measured "simulation with a broken link" "$FLOCKMQ_SIM" --one-fault --fault broken-link --seeds 0..6
    measured "simulation with one fault in 10 nodes" "$FLOCKMQ_SIM" --one-fault --nodes 10 --seeds 0..4
    measured "simulation with one fault in 18 nodes" "$FLOCKMQ_SIM" --one-fault --nodes 18 --seeds 2
    measured "a seeded bug for each rule of single faults" scripts/find-seeded-bugs \
        lone_release moved_session_kept absent_peer_skipped share_not_redirected spilled_copy_lost zone_ignored \
        suback_times_out will_outlived minority_serves request_overtakes replay_fills_outbox gap_unreported \
        publisher_kept gap_overtaken moved_client_read retained_uncorrected will_cancelled expired_resumed \
        starved_leader_stays deaf_leader_stays will_repeated missed_will_cancelled last_packets_cross_gap \
        will_revoked_early first_responses_trusted relayed_messages_skipped new_session_unannounced stale_retained_wins \
        lease_ignored shorter_log_blocks stored_wills_dropped failed_voter_kept earlier_will_replaced \
        earlier_will_revoked earlier_will_undated revocation_forgotten unlinked_owner_trusted correction_overtakes
}

lints() {
    measured "instruction counts" scripts/count-instructions --profile dev --check
    measured "lints" cargo clippy --all-targets "${features[@]}" -- -D warnings
    measured "documentation" check_documentation
    measured "lints of the simulation" cargo clippy --package flockmq-sim --all-targets --locked -- -D warnings
    noted measured "the module os for macOS" scripts/check-macos
    measured "licences" check_licences
    measured "the manual" scripts/manual --check
}

# Cargo checks a crate before it documents the crates that use it. With the two variables that `cargo clippy` sets, and
# with --examples for the features of the tests, it reuses the checks of the lints. Otherwise this only takes longer.
check_documentation() {
    RUSTC_WORKSPACE_WRAPPER="$(rustc --print sysroot)/bin/clippy-driver" \
    CLIPPY_ARGS=-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__ \
    RUSTDOCFLAGS="-D warnings" cargo doc "${features[@]}" --lib --examples --no-deps --document-private-items
}

check_licences() {
    use_tool cargo-deny 0.19.0 && cargo deny --log-level error --locked check bans licenses sources
}
