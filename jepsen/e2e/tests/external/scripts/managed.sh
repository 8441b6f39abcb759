# A managed cluster: membership changes, a proxy with a DNS server, scheduled backups and monitoring.
proxy=127.0.1.10:2379
run_member() { # NAME NUMBER CLUSTER STATE
    start "$1" etcd --name "$1" --data-dir "$1.data" --initial-cluster "$3" --initial-cluster-state "$4" \
        --listen-client-urls "http://127.0.1.$2:2379" --advertise-client-urls "http://127.0.1.$2:2379" \
        --listen-peer-urls "http://127.0.1.$2:2380" --initial-advertise-peer-urls "http://127.0.1.$2:2380" \
        --auto-compaction-retention 1 --backup-dir "$PWD/backups" --backup-schedule 2s --backup-keep 3
}
cluster=m1=http://127.0.1.1:2380,m2=http://127.0.1.2:2380,m3=http://127.0.1.3:2380
for n in 1 2 3; do run_member "m$n" "$n" "$cluster" new; done
for n in 1 2 3; do eventually healthy "127.0.1.$n:2379"; done

# The upstream DNS server for all other names.
start others etcd --name others --data-dir others.data --initial-cluster others=http://127.0.1.20:2380 \
    --listen-client-urls http://127.0.1.20:2379 --advertise-client-urls http://127.0.1.20:2379 \
    --listen-peer-urls http://127.0.1.20:2380 --initial-advertise-peer-urls http://127.0.1.20:2380 \
    --listen-dns-urls udp://127.0.1.20:53 --dns-domain example.com
eventually healthy 127.0.1.20:2379
etcdctl --endpoints 127.0.1.20:2379 put /skydns/com/example/www '{"host":"10.8.8.8"}'

start proxy etcd grpc-proxy start --endpoints=127.0.1.1:2379,127.0.1.2:2379,127.0.1.3:2379 \
    --endpoints-auto-sync-interval=1s --listen-addr=$proxy --advertise-client-url=$proxy \
    --resolver-prefix=___grpc_proxy_endpoint --resolver-ttl=60 \
    --listen-dns-urls=udp://127.0.1.10:53,tcp://127.0.1.10:53 --dns-domain=skydns.local --dns-forward=127.0.1.20
eventually healthy $proxy
use_name_server 127.0.1.10
watched() { curl -sf "http://$proxy/metrics" | grep >/dev/null '^etcd_server_has_leader 1$'; }
eventually watched
export ETCDCTL_ENDPOINTS=$proxy
at() { local endpoint=$1; shift; ETCDCTL_ENDPOINTS=$endpoint etcdctl "$@"; }

# A service registers itself; its name resolves for as long as it runs.
lease=$(etcdctl lease grant 3 | cut -d ' ' -f 2)
start service etcdctl lease keep-alive "$lease"
etcdctl put --lease="$lease" /skydns/local/skydns/web '{"host":"10.1.1.1","ttl":1}'
eventually resolves web.skydns.local 10.1.1.1
eventually resolves www.example.com 10.8.8.8
stop service
eventually gone web.skydns.local
watched

# Add one member and remove another.
etcdctl put kept value
eventually etcdctl member add m4 --peer-urls=http://127.0.1.4:2380
run_member m4 4 "$cluster,m4=http://127.0.1.4:2380" existing
eventually healthy 127.0.1.4:2379
first=$(at 127.0.1.2:2379 member list | grep ', m1, ' | cut -d , -f 1)
eventually etcdctl member remove "$first"
# The removed member exits by itself, and frees the ports for the restored member below.
eventually exited m1
eventually healthy 127.0.1.4:2379
[ "$(at 127.0.1.4:2379 member list | wc -l)" = 3 ]
eventually watched
[ "$(etcdctl get kept --print-value-only)" = value ]

# Wait for a backup of this state, then lose everything except the backups.
newer() { [ "$(cairnctl backup list backups | tail -n 1 | cut -d , -f 1)" \> "$1" ]; }
eventually newer "backup-$(date -u +%Y%m%dT%H%M%SZ).db"
for name in m2 m3 m4 proxy; do stop $name; done
rm -rf ./*.data
for n in 1 2 3; do
    cairnctl backup restore backups --name "m$n" --data-dir "m$n.data" --initial-cluster "$cluster" \
        --initial-advertise-peer-urls "http://127.0.1.$n:2380"
    run_member "m$n" "$n" "$cluster" new
done
for n in 1 2 3; do eventually healthy "127.0.1.$n:2379"; done
[ "$(at 127.0.1.1:2379 get kept --print-value-only)" = value ]
