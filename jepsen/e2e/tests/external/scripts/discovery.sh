# Bootstrap through a private discovery service, with one member too many, and both kinds of proxy.
registry() { # ADDRESS
    start etcd-reg etcd --data-dir=etcd-data --name etcd-reg --enable-v2=true \
        --listen-client-urls "http://$1:2379,http://$1:20003" --listen-peer-urls "http://$1:2380" \
        --advertise-client-urls http://127.0.0.1:2379 --initial-advertise-peer-urls http://127.0.0.1:2380 \
        --initial-cluster etcd-reg=http://127.0.0.1:2380
    eventually healthy 127.0.0.1:2379
}
registry 0.0.0.0
# Free the ports on the other addresses for the members.
stop etcd-reg
registry 127.0.0.1
UUID=$(cat /proc/sys/kernel/random/uuid)
curl -sf -X PUT "http://127.0.0.1:2379/v2/keys/_etcd/registry/${UUID}/_config/size" -d value=3
run_member() { # NAME HOST FLAGS
    local name=$1 host=$2; shift 2
    start "$name" etcd --name "$name" --initial-advertise-peer-urls "http://$host:2380" \
        --listen-peer-urls "http://$host:2380" --listen-client-urls "http://$host:2379" \
        --advertise-client-urls "http://$host:2379" "$@"
}
for n in 0 1 2; do
    run_member "etcd$n" "127.1.1.1$n" -discovery "http://127.0.0.1:2379/v2/keys/_etcd/registry/${UUID}" \
        --initial-cluster-state new
done
for n in 0 1 2; do eventually healthy "127.1.1.1$n:2379"; done
[ "$(etcdctl --write-out=table --endpoints=http://127.1.1.10:2379 member list | grep -c started)" = 3 ]
etcdctl --endpoints=http://127.1.1.10:2379 put foo bar

# The fourth member becomes a proxy, and remains one after a restart.
fourth() {
    run_member etcd3 127.1.1.13 --discovery "http://127.0.0.1:2379/v2/keys/_etcd/registry/${UUID}"
    eventually healthy 127.1.1.13:2379
    curl -sf http://127.1.1.13:2379/v2/config/local/proxy | grep >/dev/null 127.1.1.10:2379
}
fourth
stop etcd3
fourth

# A running cluster does not depend on the discovery service.
stop etcd-reg
CLUSTER=etcd0=http://127.1.1.10:2380,etcd1=http://127.1.1.11:2380,etcd2=http://127.1.1.12:2380
start etcd-proxy etcd --name etcd-proxy --proxy on \
    --listen-client-urls http://127.1.1.14:2379,http://127.0.0.1:2379 \
    --initial-cluster $CLUSTER --initial-cluster-state new --initial-cluster-token metcd-token
for address in 127.1.1.14 127.0.0.1; do
    eventually healthy $address:2379
    [ "$(ETCDCTL_API=2 etcdctl --endpoints=http://$address:2379 member list | grep -c 'name=etcd')" = 3 ]
done
stop etcd-proxy

ENDPOINTS=127.1.1.10:2379,127.1.1.11:2379,127.1.1.12:2379
works() { # ADDRESS
    eventually etcdctl --endpoints="$1" put through "$1"
    [ "$(etcdctl --endpoints="$1" get through --print-value-only)" = "$1" ]
}
start alone etcd grpc-proxy start --endpoints=${ENDPOINTS} --listen-addr=127.0.0.1:2379
works 127.0.0.1:2379
stop alone
start several etcd grpc-proxy start --endpoints=${ENDPOINTS} --listen-addr=127.0.0.1:2379 \
    --advertise-client-url=127.0.0.1:2379 --resolver-prefix="___grpc_proxy_endpoint" --resolver-ttl=60
works 127.0.0.1:2379
stop several
# Listen on all addresses, as in a container. The members occupy port 2379, so use another port.
start everywhere etcd grpc-proxy start --endpoints=${ENDPOINTS} --listen-addr=0.0.0.0:23791 \
    --advertise-client-url=0.0.0.0:23791 --resolver-prefix="___grpc_proxy_endpoint" --resolver-ttl=60
works 127.0.0.1:23791
advertised() { etcdctl --endpoints=127.0.0.1:23791 member list | grep >/dev/null 0.0.0.0:23791; }
eventually advertised
stop everywhere

start etcd-proxy0 etcd grpc-proxy start --endpoints=${ENDPOINTS} \
    --listen-addr=127.1.1.20:2379 --advertise-client-url=127.1.1.20:2379 \
    --resolver-prefix="___grpc_proxy_endpoint" --resolver-ttl=60
eventually healthy 127.1.1.20:2379
listed() { etcdctl --endpoints=127.1.1.20:2379 member list | grep >/dev/null 127.1.1.20:2379; }
eventually listed
[ "$(etcdctl --endpoints=127.1.1.20:2379 get foo --print-value-only)" = bar ]

# When a member fails, the proxy switches to another member.
stop etcd0
eventually etcdctl --endpoints=127.1.1.20:2379 put foo baz
[ "$(etcdctl --endpoints=127.1.1.20:2379 get foo --print-value-only)" = baz ]

# A token at another path, and two ways to restart a member.
registry 127.0.0.1
TOKEN=discovery/78b12ad7-2c1d-40db-9416-3727baf686cb
curl -sf -X PUT http://127.0.0.1:20003/v2/keys/$TOKEN/_config/size -d value=3
for n in 0 1 2; do
    run_member "infra$n" "127.3.1.1$n" -discovery http://127.0.0.1:20003/v2/keys/$TOKEN --initial-cluster-state new
done
for n in 0 1 2; do eventually healthy "127.3.1.1$n:2379"; done
stop infra2
start infra2 etcd --name infra2 --listen-peer-urls http://127.3.1.12:2380 \
    --listen-client-urls http://127.3.1.12:2379 --advertise-client-urls http://127.3.1.12:2379
eventually healthy 127.3.1.12:2379
stop infra2
run_member infra2 127.3.1.12 -discovery http://127.0.0.1:20003/v2/keys/$TOKEN --initial-cluster-state existing
eventually healthy 127.3.1.12:2379
[ "$(etcdctl --endpoints=127.3.1.12:2379 member list | grep -c ', started, infra')" = 3 ]

# The discovery service of the v3 API.
etcdctl --endpoints=127.0.0.1:2379 put /_etcd/registry/token/_config/size 2
for n in 1 2; do
    run_member "new$n" "127.2.1.1$n" --discovery-token token --discovery-endpoints 127.0.0.1:2379
done
for n in 1 2; do eventually healthy "127.2.1.1$n:2379"; done
[ "$(etcdctl --endpoints=127.2.1.11:2379 member list | wc -l)" = 2 ]
run_member new3 127.2.1.13 --discovery-token token --discovery-endpoints 127.0.0.1:2379
full() { grep >/dev/null 'discovery: cluster is full' new3.log; }
eventually full
