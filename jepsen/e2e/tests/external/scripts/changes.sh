# A cluster refuses an addition until its members have been connected for five seconds, and while a member is down.
for n in 1 2 3; do
    start "m$n" etcd --name "m$n" --initial-cluster m1=http://127.0.1.1:2380,m2=http://127.0.1.2:2380,m3=http://127.0.1.3:2380 \
        --{listen,advertise}-client-urls="http://127.0.1.$n:2379" --{listen,initial-advertise}-peer-urls="http://127.0.1.$n:2380"
done
for n in 1 2 3; do eventually healthy "127.0.1.$n:2379"; done
export ETCDCTL_ENDPOINTS=127.0.1.1:2379
add() { cairnctl member add m4 --learner --peer-urls http://127.0.1.4:2380 "$@"; }

# The second addition usually falls into the same second, in which the member would get the removed ID.
for _ in 1 2; do
    id=$(add --command-timeout 1m | awk '/^Member/ { print $2 }')
    cairnctl member remove "$id" --command-timeout 1m
done

# A refusal that lasts keeps its message.
stop m3
has_noticed() { curl -s http://127.0.1.1:2379/metrics | grep >/dev/null '^etcd_network_active_peers.* 0$'; }
eventually has_noticed
is_refused() { ! add --command-timeout 1s 2>error && grep -x 'Error: etcdserver: unhealthy cluster' error; }
eventually is_refused
