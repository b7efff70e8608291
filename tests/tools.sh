# Sourced by `tests/run.sh` and the scripts in `.ci`, in the root of the repository.

target=${CARGO_TARGET_DIR:-$PWD/target}
[[ $target == /* ]] || target=$PWD/$target

# Cargo builds the dependencies again for each selection of packages or features, so all scripts use one of these two.

# The main tests, which a newcomer runs first. Most of their time is the build, so keep heavy dependencies out of these
# packages: TLS, gRPC, actix-web and sqlx. For the same reason, `Cargo.lock` has `idna_adapter` 1.0.0, which needs no
# ICU crates. After a `cargo update`, restore that with `cargo update idna_adapter --precise 1.0.0`.
main_tests=(
    -p lock-macros -p lock-runtime --package=lock-runtime-{contract,transport,redis,postgres}
    -p lock-store-tests -p manual -p compile-fail
    -p attribute -p recipes -p shop -p simulation -p every-store
)

# The excluded packages need a browser, or a build of their own. The scripts in `.ci` run them.
all_tests=(--workspace --all-features --exclude browser --exclude edition-2021 --exclude without-ring)

# Makes a plugin of cargo available. If it is missing or too old, it is installed below `target`, which changes nothing
# in the system.
cargo_plugin() { # name of the crate, oldest version
    local folder=$target/tools/$1 found
    export PATH=$folder/bin:$PATH
    found=$("$1" --version 2>/dev/null | awk 'NR == 1 { print $2 }') || true
    if [[ $found ]] && printf '%s\n' "$2" "$found" | sort --version-sort --check=quiet; then
        return
    fi
    echo "installing $1 in $folder"
    rm -rf "$folder"
    if command -v micromamba >/dev/null; then # takes seconds, where a build takes minutes
        micromamba create -q -y -p "$folder" --override-channels -c conda-forge "$1>=$2"
    else # not the newest version, which may need a newer compiler than this project does
        cargo install --locked --debug --root "$folder" "$1@$2"
    fi
} >&2
