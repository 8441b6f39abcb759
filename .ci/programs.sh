# Sourced at the root of the checkout by the scripts whose tests need other programs.
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

fail() { echo "$*" >&2; exit 1; }

# Debian has only etcd 3.4. CAIRN_ETCD_DIR names a directory with etcd, etcdctl and etcdutl 3.7.
if [ -n "${CAIRN_ETCD_DIR:-}" ]; then
    CAIRN_ETCD_DIR=$(realpath -e "$CAIRN_ETCD_DIR")
    export CAIRN_ETCD_DIR
else
    unset CAIRN_ETCD_DIR
fi

require_current_etcd() { [ -n "${CAIRN_ETCD_DIR:-}" ] || fail "Set CAIRN_ETCD_DIR to a directory with etcd, etcdctl and etcdutl 3.7."; }

# Installs the programs of the test targets `external` and `heavy`, and exports their paths.
provide_programs() {
    [ "$(id -u)" = 0 ] || fail "These tests mount file systems and create cgroups: run them as root."
    .ci/install
    PATH=$PATH:$(.ci/install-s3)
    PATH=$(.ci/install-go):$PATH
    CAIRN_RELEASED_BINS=${CAIRN_RELEASED_BINS:-$(.ci/build-released)}
    export CAIRN_RELEASED_BINS
}
