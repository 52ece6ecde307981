# shellcheck shell=bash disable=SC2154 # timed.bash sets root.
# Sourced after timed.bash by the scripts that install tools: from Debian, from conda-forge or from source.

node_major_min=26

# Succeeds if packages can be installed without asking for a password.
is_root_with_apt() {
    [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null
}

# from_debian PACKAGE...: a user at a terminal is asked for the password of sudo. Ends the script if it cannot install.
from_debian() {
    local as_root=()
    command -v apt-get >/dev/null || fail "there is no apt-get, so install these yourself: $*"
    if [ "$(id -u)" != 0 ]; then
        if [ ! -t 0 ] || ! command -v sudo >/dev/null; then fail "run 'apt-get install $*' as root"; fi
        echo "Installing with sudo: $*"
        as_root=(sudo)
    fi
    "${as_root[@]}" apt-get update -qq || fail "apt-get cannot read its package sources"
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null ||
        fail "apt-get cannot install $*"
}

# need FILE_OR_COMMAND PACKAGE...: installs the Debian packages if the file or command is missing.
need() {
    if command -v "$1" >/dev/null || [[ "$1" == /* && -e "$1" ]]; then return; fi
    from_debian "${@:2}"
}

# from_conda_forge PREFIX PACKAGE...: fails if micromamba is missing.
from_conda_forge() {
    rm -rf "$1"
    command -v micromamba >/dev/null &&
        micromamba create --yes --quiet --prefix "$1" --override-channels -c conda-forge "${@:2}" >&2
}

# use_tool NAME VERSION [CARGO_OPTION...]: puts that version of a Rust tool into PATH. If it is missing, installs it
# below target/tools: from conda-forge if micromamba is there, and otherwise from source, which takes a few minutes.
use_tool() {
    local name="$1" version="$2"
    local prefix="$root/target/tools/$name-$version"
    export PATH="$prefix/bin:$PATH"
    mkdir -p "${prefix%/*}"
    # Two steps of the gate may need the same tool at once.
    (flock 9 && install_tool "$prefix" "$@") 9>"$prefix.lock"
}

install_tool() {
    local prefix="$1" name="$2" version="$3"
    if [[ "$("$name" --version 2>/dev/null)" == *[v\ ]"$version" ]]; then return; fi
    if from_conda_forge "$prefix" "$name=$version"; then return; fi
    echo "Building $name $version from source." >&2
    # These tools run for seconds, so optimising them would take longer than it saves.
    CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --quiet --debug --root "$prefix" --target-dir "$prefix/build" \
        --version "$version" "${@:4}" "$name" && rm -r "$prefix/build"
}

# check_target_directory DIR: ends the script before a build that would fail only after several minutes.
check_target_directory() {
    [[ "$1" != *[[:space:]]* ]] || fail "the memory allocator, jemalloc, cannot be built in a path with a space: '$1'." \
        "Move the checkout, or set CARGO_TARGET_DIR to a directory without one."
}

# Installs Python below target/tools unless PATH has a suitable one. If it cannot, it says what to do, and fails.
get_python() {
    has_python && return
    local prefix="$root/target/tools/python"
    if from_conda_forge "$prefix/conda" "python=$python_version_min"; then
        # timed.bash puts this directory into PATH.
        mkdir -p "$prefix/bin"
        ln -sf -t "$prefix/bin" ../conda/bin/python3
        hash -r
        has_python && return
    fi
    echo "The tests need Python $python_version_min or later with venv. This machine has" \
        "$(python3 --version 2>/dev/null || echo none). Put it into PATH, or micromamba, which can install it." >&2
    return 1
}

has_suitable_node() {
    command -v npm >/dev/null && node -e "process.exit(parseInt(process.versions.node) >= $node_major_min ? 0 : 1)"
}

# Installs Node.js below target/tools unless PATH has a suitable one. If it cannot, it says what to do, and fails.
get_node() {
    has_suitable_node && return
    local prefix="$root/target/tools/nodejs"
    if from_conda_forge "$prefix/conda" "nodejs=$node_major_min"; then
        # timed.bash puts this directory into PATH. The package's other programs, such as openssl, must stay out of it.
        mkdir -p "$prefix/bin"
        ln -sf -t "$prefix/bin" ../conda/bin/{node,npm,npx}
        hash -r
        has_suitable_node && return
    fi
    echo "The browser tests need Node.js $node_major_min or later with npm. This machine has" \
        "Node.js: $(node --version 2>/dev/null || echo none), npm: $(npm --version 2>/dev/null || echo none)." \
        "Put both into PATH, or micromamba, which can install them." >&2
    return 1
}
