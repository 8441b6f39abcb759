# What the scripts share. They run in a network and a mount namespace of their own, so ports and addresses are those of the
# documents, and the name server is chosen without touching the machine's. `etcd` is our server, `etcdctl` is Debian's.
set -euo pipefail
ip link set lo up
# Without an address beside 127.0.0.0/8 the resolver takes this for a machine without a network.
ip address add 10.255.255.1/32 dev lo
export ETCDCTL_API=3
trap 'code=$?; kill -9 $(jobs -p) 2>/dev/null || true; exit $code' EXIT

# Tries a command until it succeeds.
eventually() {
    for _ in $(seq 600); do
        if "$@" >last.out 2>&1; then return; fi
        sleep 0.1
    done
    echo "not in time: $*"; cat last.out; tail -n 5 -- *.log; exit 1
}

# Starts a program in the background with its output in NAME.log.
start() { local name=$1; shift; "$@" >"$name.log" 2>&1 & eval "pid_${name//-/_}=$!"; }
stop() { local pid="pid_${1//-/_}"; kill -9 "${!pid}"; wait "${!pid}" 2>/dev/null || true; }

healthy() { curl -sf "http://$1/health" | grep >/dev/null true; }
use_name_server() { echo "nameserver $1" >resolv.conf; mount --bind resolv.conf /etc/resolv.conf; }
resolves() { getent ahostsv4 "$1" | grep >/dev/null "^$2 "; }
gone() { ! getent ahostsv4 "$1"; }
