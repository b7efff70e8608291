#!/usr/bin/env bash
# Runs the tests, also after a failure, and ends with their totals.
#
#   tests/run.sh              all tests but those of `.ci/nightly`; or lists the programs that are missing
#   tests/run.sh --install    installs the missing programs first (Debian)
#   tests/run.sh ARGUMENTS    passes them to `cargo nextest run`, such as a part of a test's name
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/tools.sh

install=
if [[ ${1-} == --install ]]; then
    install=yes
    shift
fi

missing=() packages=()
needs() { # program, and the Debian packages that contain it
    command -v "$1" >/dev/null || { missing+=("$1") packages+=("${@:2}"); }
}
needs redis-server redis-server
needs redis-cli redis-tools
PATH="$PATH:/usr/sbin" needs nutcracker nutcracker
needs faketime faketime
needs cc gcc libc6-dev
needs ip iproute2
needs pgrep procps
needs openssl openssl
PATH="$PATH:/usr/sbin" needs pgbouncer pgbouncer
needs etcd etcd-server
needs etcdctl etcd-client
PATH="$PATH:/usr/share/zookeeper/bin" needs zkServer.sh zookeeper
PATH="$PATH:$(printf '%s:' /usr/lib/postgresql/*/bin)" needs initdb postgresql

# With arguments, only some tests may run. A test whose program is missing fails, and names the package.
if [[ ${#missing[@]} != 0 && ! $install && $# == 0 ]]; then
    echo "missing programs: ${missing[*]} (Debian packages: ${packages[*]})"
    echo "bash tests/run.sh --install installs them"
    exit 1
elif [[ ${#missing[@]} != 0 && $install ]]; then
    if ! command -v apt-get >/dev/null; then
        echo "--install needs apt-get; missing programs: ${missing[*]}"
        exit 1
    fi
    sudo=$([ "$(id -u)" = 0 ] || echo sudo)
    # Without a first cluster, PostgreSQL does not start as a service of the system.
    clusters=/etc/postgresql-common/createcluster.conf
    if [[ " ${packages[*]} " == *" postgresql "* && ! -e $clusters ]]; then
        $sudo mkdir -p /etc/postgresql-common
        echo "create_main_cluster = false" | $sudo tee $clusters >/dev/null
    fi
    $sudo apt-get update -q
    $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "${packages[@]}"
fi >&2

cargo_plugin cargo-nextest 0.9.105
[[ " $* " != *" --no-run "* ]] || exec cargo-nextest nextest run "${quick_suite[@]}" "$@"

# Most tests wait more than they compute.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((4 * $(getconf _NPROCESSORS_ONLN)))}

# In CI, a skipped test would hide that nothing checks its subject. So these tests run there anyway, and fail.
if [[ ${CI-} != true ]] && ! unshare --net --pid --fork --mount-proc ip link add type veth 2>/dev/null; then
    echo "Skipping the tests that create namespaces, which needs Linux, \`ip\` and root."
    export NEXTEST_PROFILE=${NEXTEST_PROFILE:+$NEXTEST_PROFILE-}unprivileged
fi

log=$(mktemp)
trap 'rm -f "$log"' EXIT
export CARGO_TERM_COLOR=never
status=0
# Nextest cannot run doc tests. They come first, so that the output ends with nextest's list of failed tests.
if [[ $# == 0 ]]; then
    cargo test "${quick_suite[@]}" --doc --no-fail-fast 2>&1 | tee "$log" || status=$?
fi
cargo-nextest nextest run "${quick_suite[@]}" "$@" 2>&1 | tee -a "$log" || status=$?

awk -v status="$status" '
    function count(word) { return match($0, "[0-9]+ " word) ? substr($0, RSTART) + 0 : 0 }
    # A test under nextest prints a `test result` of its own, which must not be counted twice.
    /^test result: / && !in_nextest { passed += count("passed"); failed += count("failed"); skipped += count("ignored") }
    /^ Nextest run ID / { in_nextest = 1 }
    /^ +Summary \[/ {
        passed += count("passed")
        failed += count("failed") + count("exec failed") + count("timed out")
        skipped += count("skipped")
    }
    END {
        if (status != 0 && !failed) {
            print "The build has failed, or no test matches; see above."
            failed = 1
        }
        printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
    }
' "$log"
exit "$status"
