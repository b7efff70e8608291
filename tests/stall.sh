#!/usr/bin/env bash
# Runs one test, and stops its process for half a second at random moments, as a busy machine does.
# `.ci/nightly stalls` sets this as the runner of all tests.

stall_within() { # seconds
    local millis=$((RANDOM % ($1 * 1000)))
    sleep "$((millis / 1000)).$(printf %03d $((millis % 1000)))"
    # `exec` keeps the id of this process. If the test has ended by now, there is nothing to stop.
    kill -STOP $$ && sleep 0.5 && kill -CONT $$
}

if [[ " $* " != *" --list "* ]]; then
    # Most tests end within a second. The others are stopped again every few seconds, until they end.
    (stall_within 1 && while sleep 3 && stall_within 4; do :; done) >/dev/null 2>&1 &
fi
exec "$@"
