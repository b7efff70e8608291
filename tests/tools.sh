# Sourced by `tests/run.sh` and the scripts in `.ci`, in the root of the repository.

target=${CARGO_TARGET_DIR:-$PWD/target}

# The packages of the quick suite. The others need a browser, npm or a long build of their own, and run at night.
# Cargo builds the dependencies again for each other selection of packages or features, so all scripts use this one.
quick_suite=(--workspace --all-features --exclude browser --exclude edition-2021 --exclude interop)

# Makes a plugin of cargo available. A missing one is installed below `target`, which changes nothing in the system.
cargo_plugin() { # name of the crate
    export PATH=$PATH:$target/tools/$1/bin
    if cargo "${1#cargo-}" --version >/dev/null 2>&1; then
        return
    fi
    echo "installing $1 in $target/tools"
    if command -v micromamba >/dev/null; then # takes seconds, where a build takes minutes
        micromamba create -q -y -p "$(realpath -m "$target/tools/$1")" --override-channels -c conda-forge "$1"
    else
        cargo install --locked --debug --root "$target/tools/$1" "$1"
    fi
} >&2
