#!/usr/bin/env bash
# Runs the tests, also after a failure, and ends with their totals.
set -euo pipefail
cd "$(dirname "$0")/.."
source tests/tools.sh

usage='tests/run.sh              the main tests, which need Redis and PostgreSQL
tests/run.sh --all        all tests but those of .ci/nightly
tests/run.sh ARGUMENTS    the main tests that match, or with --all, any test that matches; `cargo nextest run`
                          gets the arguments, such as a part of a name

--install first installs the programs that are missing (Debian).'

install='' suite=main arguments=()
for argument; do
    case $argument in
        -h | --help) exec echo "$usage" ;;
        --install) install=yes ;;
        --all) suite=all ;;
        *) arguments+=("$argument") ;;
    esac
done

# Homebrew keeps the programs of PostgreSQL out of the `PATH`.
for folder in {/opt/homebrew,/usr/local}/opt/postgresql*/bin; do
    [[ ! -d $folder ]] || PATH=$PATH:$folder
done

# The main tests open about 600 files at once, and macOS allows 256 by default.
files=$(ulimit -Sn)
if [[ $files != unlimited ]] && ((files < 1024)) && ! ulimit -Sn 1024 2>/dev/null; then
    echo "the tests need 1024 open files, but the hard limit (\`ulimit -Hn\`) is $(ulimit -Hn)" >&2
    exit 1
fi

missing=() packages=()
needs() { # program, and the Debian packages that contain it
    command -v "$1" >/dev/null || { missing+=("$1") packages+=("${@:2}"); }
}
needs cc gcc libc6-dev
needs pkill procps
needs "${REDIS_SERVER:-redis-server}" redis-server
PATH="$PATH:$(printf '%s:' /usr/lib/postgresql/*/bin)" needs initdb postgresql
if [[ $suite == all ]]; then
    needs redis-cli redis-tools
    PATH="$PATH:/usr/sbin" needs nutcracker nutcracker
    needs faketime faketime
    needs ip iproute2
    needs openssl openssl
    PATH="$PATH:/usr/sbin" needs pgbouncer pgbouncer
    needs etcd etcd-server
    needs etcdctl etcd-client
    PATH="$PATH:/usr/share/zookeeper/bin" needs zkServer.sh zookeeper
fi

install_packages() {
    local sudo clusters=/etc/postgresql-common/createcluster.conf
    sudo=$([ "$(id -u)" = 0 ] || echo sudo)
    if ! command -v apt-get >/dev/null || ! command -v "${sudo:-true}" >/dev/null; then
        echo "--install needs apt-get, and either root or sudo; on macOS, run \`brew install redis postgresql@17\`"
        exit 1
    fi
    # Without a first cluster, PostgreSQL does not start as a service of the system.
    if [[ " ${packages[*]} " == *" postgresql "* && ! -e $clusters ]]; then
        $sudo mkdir -p /etc/postgresql-common
        echo "create_main_cluster = false" | $sudo tee $clusters >/dev/null
    fi
    $sudo apt-get update -q
    $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "${packages[@]}"
}

# Selected tests run anyway, because they may not need the missing programs. A test whose program is missing fails, and
# names the package.
if [[ ${#missing[@]} != 0 && ($install || ${#arguments[@]} == 0) ]]; then
    echo "missing programs: ${missing[*]} (Debian packages: ${packages[*]})"
    [[ $install ]] || { echo "add --install to install them"; exit 1; }
    install_packages
fi >&2

# Each of the two selections has a build of its own, which takes minutes.
if [[ $suite == all ]]; then selection=("${all_tests[@]}"); else selection=("${main_tests[@]}"); fi

if [[ $suite == all || ${#arguments[@]} != 0 ]]; then
    cargo_plugin cargo-nextest 0.9.105
    # With `set -u`, bash 3.2 of macOS takes an empty array for an unset variable.
    nextest=(cargo-nextest nextest run "${selection[@]}" ${arguments[@]+"${arguments[@]}"})
    [[ " ${*-} " != *" --no-run "* ]] || exec "${nextest[@]}"

    # In CI, a skipped test would hide that nothing checks its subject. So these tests run there anyway, and fail.
    if [[ $suite == all && ${CI-} != true ]] &&
        ! unshare --net --pid --fork --mount-proc ip link add type veth 2>/dev/null; then
        echo "Skipping the tests that create namespaces, which needs Linux, \`ip\` and root."
        export NEXTEST_PROFILE=${NEXTEST_PROFILE:+$NEXTEST_PROFILE-}unprivileged
    fi
fi

log=$(mktemp)
trap 'rm -f "$log"' EXIT
export CARGO_TERM_COLOR=never
status=0
logged() { "$@" 2>&1 | tee -a "$log" || status=$?; }

# Most tests wait more than they compute.
threads=$((4 * $(getconf _NPROCESSORS_ONLN)))

if [[ $suite == main && ${#arguments[@]} == 0 ]]; then
    # Cargo would wait forever for a test that hangs. The doc tests get no runner, because under one they would share a
    # process and its installed manager.
    limit="target.'cfg(target_os = \"linux\")'.runner = 'timeout --foreground 15m'"
    export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$threads}
    logged cargo test "${main_tests[@]}" --no-fail-fast --tests --config "$limit"
    logged cargo test "${main_tests[@]}" --no-fail-fast --doc
    echo "These were the main tests. --all adds etcd, ZooKeeper, Sentinel, Cluster, Redlock, TLS, failing servers and"
    echo "networks, the model checker, the torture test, lockctl, actix-web, sqlx and the other examples."
    grep -E '^test .* FAILED$' "$log" || true
else
    # Nextest cannot run doc tests. They come first, so that the output ends with nextest's list of failed tests.
    [[ ${#arguments[@]} != 0 ]] || logged cargo test "${all_tests[@]}" --no-fail-fast --doc
    export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$threads}
    logged "${nextest[@]}"
    if [[ $suite == main && $status != 0 ]] && ! grep -qE '^ +Summary .* [1-9][0-9]* tests? run' "$log"; then
        echo "Only the main tests were searched. To search all tests, add --all."
    fi
fi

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
            print "The build has failed, a test program has hung or crashed, or no test matches; see above."
            failed = 1
        }
        printf "%d passed, %d failed, %d skipped\n", passed, failed, skipped
    }
' "$log"
exit "$status"
