#!/usr/bin/env bash
# Runs one test, and stops its process for half a second at a random moment, as a busy machine does.
# `.ci/nightly stalls` sets this as the runner of all tests.
if [[ " $* " != *" --list "* ]]; then
    # `exec` keeps the id of this process. If the test has ended by then, there is nothing to stop.
    (sleep "$(printf '0.%02d' $((RANDOM % 100)))" && kill -STOP $$ && sleep 0.5 && kill -CONT $$) >/dev/null 2>&1 &
fi
exec "$@"
