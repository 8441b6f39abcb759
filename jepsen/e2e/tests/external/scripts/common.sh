# Shared by all scripts. Each runs in its own network and mount namespace, so it can use standard ports and replace
# /etc/resolv.conf without affecting the machine. `etcd` is Cairn, and `etcdctl` is the real one.
set -euo pipefail
ip link set lo up
# Without an address outside 127.0.0.0/8, the resolver assumes that there is no network.
ip address add 10.255.255.1/32 dev lo
export ETCDCTL_API=3
trap 'code=$?; kill -9 $(jobs -p) 2>/dev/null || true; exit $code' EXIT

# Retries a command until it succeeds.
eventually() {
    for _ in $(seq 600); do
        if "$@" >last.out 2>&1; then return; fi
        sleep 0.1
    done
    echo "timed out: $*"; cat last.out; tail -n 5 -- *.log; exit 1
}

# Starts a program in the background with its output in NAME.log.
start() { local name=$1; shift; "$@" >"$name.log" 2>&1 & eval "pid_${name//-/_}=$!"; }
stop() { local pid="pid_${1//-/_}"; kill -9 "${!pid}"; wait "${!pid}" 2>/dev/null || true; }
exited() { local pid="pid_${1//-/_}"; ! kill -0 "${!pid}"; }

healthy() { curl -sf "http://$1/health" | grep >/dev/null true; }
use_name_server() { echo "nameserver $1" >resolv.conf; mount --bind resolv.conf /etc/resolv.conf; }
resolves() { getent ahostsv4 "$1" | grep >/dev/null "^$2 "; }
gone() { ! getent ahostsv4 "$1"; }
