#!/bin/bash
# Coverage-guided fuzzing on stable Rust: proptests/fuzz.sh TARGET [libFuzzer options]. See README.md.
set -euo pipefail
self=$(realpath "$0")

# Cargo also calls this script as the compiler wrapper of the workspace's crates. Only those with parsers are
# instrumented.
if [ "${RUSTC_WORKSPACE_WRAPPER:-}" = "$self" ]; then
    case ${CARGO_CRATE_NAME:-} in
    cairn_client | cairn_core | cairn_datadir | cairn_net | libfuzzer)
        exec "$@" -Copt-level=1 -Clto=off -Cpasses=sancov-module \
            -Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares}
        ;;
    *) exec "$@" ;;
    esac
fi

export CAIRN_FUZZ_TARGET=${1:?usage: fuzz.sh http2|grpc|jwt|bbolt|etcd-wal|storage [libFuzzer options]}
cd "$(dirname "$self")/.."
target=${CARGO_TARGET_DIR:-target}
export CAIRN_FUZZ_CORPUS=$target/fuzz/$1
# With --workspace, dependencies get the features that the server enables.
RUSTC_WORKSPACE_WRAPPER=$self "${CARGO:-cargo}" build --workspace --features cairn-fuzz/libfuzzer --example libfuzzer \
    --config 'profile.dev.package."*".opt-level=1'
if [ -w /dev/shm ]; then export TMPDIR=/dev/shm; fi
TMPDIR=$(mktemp -d)
export TMPDIR
trap 'rm -rf "$TMPDIR"' EXIT
"$target/debug/examples/libfuzzer" -max_total_time=600 -max_len=8192 -timeout=30 -print_final_stats=1 \
    -artifact_prefix="$CAIRN_FUZZ_CORPUS-" "${@:2}" "$CAIRN_FUZZ_CORPUS"
