# shellcheck shell=bash
# Sourced by the scripts that build for tests. All of them pass the same options, so that they share one build.

# Every feature that a user can have, except jemalloc, which a debug build would compile and not use.
features=(--locked --no-default-features --features "jwt,kafka,ldap,mysql,opentelemetry,postgres,pulsar,quic,raft,redis")

# build_program [OPTION...]: builds debug/flockmq as the tests do. Naming a test gives the libraries their tests' features.
build_program() {
    cargo build --quiet "${features[@]}" --bin flockmq --test idle_client "$@"
}
