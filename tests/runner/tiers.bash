# shellcheck shell=bash disable=SC2154 # scripts/test sets root, features and logs.
# Sourced by scripts/test: the quick tier and the gate. The gate runs exactly the tests that the quick tier leaves out.

target="${CARGO_TARGET_DIR:-$root/target}"
# The test binaries that the quick tier runs in full.
quick_binaries=(conformance commands)
# The unit tests that need redis-server or openssl.
unit_tests_with_servers=(server_tests:: tests::persistence::redis:: that_openssl_prints)

quick() {
    step "build" cargo test "${features[@]}" --no-run --lib --test flock "${quick_binaries[@]/#/--test=}"
    find_guarantee_tests
    beside test_guarantees
    step "unit tests, MQTT conformance and the CLI" run_tests --lib "${quick_binaries[@]/#/--test=}" -- \
        "${unit_tests_with_servers[@]/#/--skip=}"
    step "wait for the guarantees" join
}

# Tests and the fault harness mostly wait, so the steps that only compute run beside them.
gate() {
    beside set_up
    build_tests
    build_fault_harness
    build_simulation
    step "wait for the setup" join
    short_tests
    beside compute
    remaining_tests
    faults
    step "wait for lints, documentation and simulations" join
}

gate_tests() {
    noted set_up
    build_tests
    short_tests
    remaining_tests
}

gate_faults() {
    step "build" build_program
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

build_simulation() {
    # These crates are compiled again for the simulation anyway. Below level 2, rustc shares generic functions between
    # crates instead of inlining them, and the runs take twice as long. The assertions stay on.
    local crate setting optimised=()
    for crate in mqtt runtime auth storage cluster broker server sim; do
        for setting in opt-level=2 codegen-units=1; do
            optimised+=(--config "profile.dev.package.flockmq-$crate.$setting")
        done
    done
    step "build the simulation" \
        cargo build --locked --quiet "${optimised[@]}" --package flockmq-sim --example flockmq-sim
    # The simulator is named, because cargo would wait for the lints.
    export FLOCKMQ_SIM="$target/debug/examples/flockmq-sim"
}

simulations() {
    step "the work for a paced message" "$FLOCKMQ_SIM" --paced benches/paced.json
    step "simulation" "$FLOCKMQ_SIM" --seeds 0..300
    step "simulation with copies" "$FLOCKMQ_SIM" --copies --seeds 0..60
    step "simulation in Raft mode" "$FLOCKMQ_SIM" --raft --seeds 0..40
    step "simulation with a stream" "$FLOCKMQ_SIM" --streams --seeds 0..20
    step "simulation with long queues" "$FLOCKMQ_SIM" --long-queues --seeds 0..6 --twice
    step "simulation with one fault" "$FLOCKMQ_SIM" --one-fault --seeds 0..51
    step "simulation with one fault in Raft mode" "$FLOCKMQ_SIM" --one-fault --raft --seeds 0..17 --twice
    step "simulation with a cut-off node" "$FLOCKMQ_SIM" --one-fault --cuts --seeds 0..10
    step "simulation with a cut-off node in Raft mode" "$FLOCKMQ_SIM" --one-fault --cuts --raft --seeds 0..4
    step "simulation with one fault in 10 nodes" "$FLOCKMQ_SIM" --one-fault --nodes 10 --seeds 0..4
    step "simulation with one fault in 18 nodes" "$FLOCKMQ_SIM" --one-fault --nodes 18 --seeds 2
    step "a seeded bug for each rule of single faults" scripts/find-seeded-bugs \
        lone_release moved_session_kept absent_peer_skipped share_not_redirected spilled_copy_lost zone_ignored \
        suback_times_out will_outlived minority_serves
}

# Sets guarantee_tests to the first test of each promise in docs/guarantees.toml, unless that is a unit test.
find_guarantee_tests() {
    cargo test "${features[@]}" --quiet --test flock -- --list >"$logs/listed"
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
    step "a multi-node test for each guarantee" run_tests --test flock -- --exact "${guarantee_tests[@]}"
}

set_up() {
    step "format" cargo fmt --all --check
    step "set up the tests" scripts/setup-tests
    step "lints of scripts" scripts/lint-scripts
}

build_tests() {
    step "build the tests" cargo test "${features[@]}" --no-run
    find_guarantee_tests
}

# Cargo locks its directory while it builds, so these runs cannot wait until the lints have begun.
short_tests() {
    step "unit tests with servers" run_tests --lib -- "${unit_tests_with_servers[@]}"
    step "examples in the documentation" run_tests --doc
    step "tests of the Python harness" env FLOCKMQ="$target/debug/flockmq" tests/system/run harness
    step "tests of the release check" python3 -m unittest tests.runner.test_runner
}

remaining_tests() {
    local path name binaries=()
    for path in tests/*.rs tests/*/main.rs; do
        name="$(basename "${path%/main.rs}" .rs)"
        [[ " ${quick_binaries[*]} " == *" $name "* ]] || binaries+=("--test=$name")
    done
    step "tests" run_tests --bins "${binaries[@]}" -- --exact "${guarantee_tests[@]/#/--skip=}" | tee "$logs/remaining"
}

build_fault_harness() {
    step "checks of the fault harness" cargo test --locked --quiet --package flockmq-jepsen
    step "build the fault harness" cargo build --locked --quiet --package flockmq-jepsen --examples
}

faults() {
    # The harness is named, because building it would wait for the lock of cargo.
    export FLOCKMQ="$target/debug/flockmq" JEPSEN="$target/debug/examples/jepsen"
    step "the Debian package" noted try_debian_package
    step "promises under fault" noted jepsen/run ci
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
    # Neither the simulations nor the lints keep two cores busy on their own.
    simulations &
    # Cargo locks its directory while it builds, so the tests must be under way first.
    until grep -qs --text '^running ' "$logs/remaining"; do sleep 1; done
    lints
    wait "$!"
}

lints() {
    step "instruction counts" scripts/count-instructions --profile dev --check
    step "lints" cargo clippy --all-targets "${features[@]}" -- -D warnings
    step "lints of the simulation" cargo clippy --package flockmq-sim --all-targets --locked -- -D warnings
    # With --examples, the libraries have the features of the tests, so clippy has checked them already.
    step "documentation" env RUSTDOCFLAGS="-D warnings" \
        cargo doc "${features[@]}" --lib --examples --no-deps --document-private-items
    step "licences" check_licences
    step "the manual" scripts/manual --check
}

check_licences() {
    use_tool cargo-deny 0.19.0 && cargo deny --log-level error --locked check bans licenses sources
}

# run_tests CARGO_OPTION... [-- FILTER...]
run_tests() {
    local code=0 log="$logs/tests-$BASHPID"
    noted cargo test "${features[@]}" --no-fail-fast "$@" | tee "$log" || code=$?
    [ "$code" -ne 0 ] || return 0
    if grep -qs --text '^SKIPPED installing packages' "$logs/all" && only_lacked_programs "$log"; then
        return 0
    fi
    # Repeated at the end, where a shortened log still shows them.
    grep --text --max-count 8 --after-context 3 ' panicked at ' "$log" | cut -c 1-400 || true
    return "$code"
}

# Succeeds if every failed test lacked a program, and lists those tests. Such a test names scripts/setup-tests, or
# shows that a shell has not found a command.
only_lacked_programs() {
    awk '
        /^---- .* stdout ----$/ { test = $2 }
        /scripts\/setup-tests|: (command )?not found/ && test != "" { print "SKIPPED " test ": " $0; test = ""; lacking++ }
        /^test result: FAILED/ { failed += $6; programs++ }
        /^error: (doc)?test failed/ { programs-- }
        END { exit !(0 < lacking && lacking == failed && programs == 0) }
    ' "$1" >"$logs/lacking" && cat "$logs/lacking" >>"$logs/all"
}
