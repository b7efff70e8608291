#!/usr/bin/env bash
# Negative controls: a suite that cannot fail proves nothing. Each patch in this folder breaks one
# promise of the lock and names the tests that have to fail: `torture`, `simulation`, or parts of their names.
# After `seen by:`, one failure is enough. After `seen by each of:`, each name needs one.
# Arguments select patches by name.
set -euo pipefail
cd "$(dirname "$0")/../.."

# A test also fails if its server is missing, which would count as having seen the fault.
command -v redis-server >/dev/null || { echo "missing servers; bash tests/run.sh --install --all installs them"; exit 1; }

target=$(realpath "${CARGO_TARGET_DIR:-target}")
tree=$target/broken
rm -rf "$tree"
mkdir -p "$tree"
git ls-files -z | xargs -0 cp --no-dereference --parents -t "$tree"
cd "$tree"
# The copy shares the built dependencies. Its own version keeps cargo from taking a broken build for the real one.
sed -i 's/^version = "\(.*\)"/version = "\1+broken"/' Cargo.toml
export CARGO_TARGET_DIR=$target CARGO_INCREMENTAL=1

torture() { # from the build of the tests; an optimized one would take minutes for each patch
    bash tests/run.sh --all --no-run --test run && "$target/debug/torture" --seconds 60
}

# A test that times out does not count as having seen the fault, because a slow machine can cause that too.
verdict="faults, |^ +Summary .* [0-9]+ failed"
missed=()
for patch in tests/negative-controls/*.patch; do
    name=$(basename "$patch" .patch)
    [[ $# = 0 || " $* " == *" $name "* ]] || continue
    patch --quiet --strip 1 <"$patch"
    tests=$(sed -n '1s/^seen by[^:]*: //p' "$patch")
    if [ "$tests" = torture ]; then
        see=(torture)
    elif [ "$tests" = simulation ]; then
        # More seeds than the main tests have, because any change of the runtime gives each seed another history.
        see=(env SEEDS=0..200 bash tests/run.sh --all --test simulation keeps_the_promises_of_a_job)
    else
        read -ra names <<<"$tests"
        see=(bash tests/run.sh --all --test integration "${names[@]}")
    fi
    log=$name.log
    if "${see[@]}" >"$log" 2>&1; then
        missed+=("$name")
    elif ! grep -qE "$verdict" "$log"; then
        cat "$log"
        exit 1 # the build failed, the test timed out, or no test has that name
    elif grep -q '^seen by each of: ' "$patch"; then
        for test in $tests; do grep -qE "^ +FAIL .*$test" "$log" || missed+=("$name by $test"); done
    fi
    echo "$name: $(grep -E "$verdict" "$log" | tail -1)"
    patch --quiet --strip 1 --reverse <"$patch"
done
if [ "${#missed[@]}" != 0 ]; then
    echo "not seen: ${missed[*]}" >&2
    exit 1
fi
