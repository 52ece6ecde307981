# Sourced by the other scripts: paths, and steps that say how long they took.

root="$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)"
cd "$root"
# The first two directories exist only if scripts/setup-tests had to install a newer Node.js or Python.
export PATH="$root/target/tools/nodejs/bin:$root/target/tools/python/bin:$HOME/.cargo/bin:$PATH"

# seconds_since START: START is a value of $EPOCHREALTIME. Prints seconds with two decimals.
seconds_since() {
    local now="${EPOCHREALTIME/[.,]/}" start="${1/[.,]/}"
    local hundredths=$(((now - start) / 10000))
    printf '%d.%02d' $((hundredths / 100)) $((hundredths % 100))
}

# Pulsar's client library, which tests/servers needs, has no build for Python 3.15.
python_version_min=3.14

has_python() {
    python3 -c "import ensurepip, sys, venv; sys.exit(sys.version_info < (${python_version_min/./, }))" 2>/dev/null
}

fail() {
    printf '%s: %s\n' "${0##*/}" "$*" >&2
    exit 1
}

# step NAME COMMAND...: runs the command and prints how long it took; its failure ends the script.
step() {
    local name="$1" start="$EPOCHREALTIME" code=0
    shift
    printf '==> %s\n' "$name"
    "$@" || code=$?
    if [ "$code" -ne 0 ]; then
        printf '==> %s FAILED after %s s\n' "$name" "$(seconds_since "$start")" >&2
        exit "$code"
    fi
    printf '==> %s: %s s\n' "$name" "$(seconds_since "$start")"
}
