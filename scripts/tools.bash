# shellcheck shell=bash disable=SC2154 # timed.bash sets root.
# Sourced by the scripts that need a Rust tool which Debian lacks.

# use_tool NAME VERSION: puts that version into PATH. If it is missing, installs it below target/tools: from conda-forge
# if micromamba is there, and otherwise from source, which takes several minutes.
use_tool() {
    local name="$1" version="$2"
    local prefix="$root/target/tools/$name-$version"
    export PATH="$prefix/bin:$PATH"
    if [[ "$("$name" --version 2>/dev/null)" == *[v\ ]"$version" ]]; then return; fi
    rm -rf "$prefix"
    if command -v micromamba >/dev/null &&
        micromamba create --yes --quiet --prefix "$prefix" --override-channels -c conda-forge "$name=$version" >&2; then
        return
    fi
    cargo install --locked --quiet --root "$prefix" --version "$version" "$name"
}
