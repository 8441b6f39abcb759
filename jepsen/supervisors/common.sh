# Sourced by the tests in the virtual machine. They name it by its path there, so they cannot start on a host by mistake.
shopt -s inherit_errexit
set -o errtrace
cd /root
trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR
trap finish EXIT
export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s
writes=0

step() { echo "--- $1 (at $SECONDS s)"; }

# Usage: expect TEXT COMMAND... The command must succeed, and must print exactly the text.
expect() {
    local output
    output=$("${@:2}") && [ "$output" = "$1" ] && return
    echo "${*:2}: expected \"$1\", got \"$output\"" >&2
    return 1
}

# Usage: await COMMAND... Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 300))
    until "$@" >attempt.log 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*"; cat attempt.log; return 1; }
        sleep 2
    done
}

# Adds a key with the test's function `client`, and expects all earlier keys too.
write_and_check() {
    writes=$((writes + 1))
    expect OK client put "key-$(printf %02d $writes)" $writes
    expect "$(seq $writes)" client get --prefix key- --print-value-only
}

# The host looks for the last line, because QEMU's exit code says nothing about the test.
finish() {
    if [ $? = 0 ]; then
        echo PASSED
    else
        journalctl --no-pager --lines 100
        [ ! -d /var/log/pods ] || find /var/log/pods -name '*.log' -exec tail -v -n 30 {} +
        echo FAILED
    fi
}
