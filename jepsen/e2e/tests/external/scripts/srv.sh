# Bootstrap through SRV records, which a Cairn DNS server provides.
start names etcd --name names --data-dir names.data --listen-client-urls http://127.0.0.1:2379 \
    --advertise-client-urls http://127.0.0.1:2379 --listen-dns-urls udp://127.0.0.1:53,tcp://127.0.0.1:53 \
    --dns-domain example.com
eventually healthy 127.0.0.1:2379
for n in 0 1 2; do
    etcdctl put "/skydns/com/example/_tcp/_etcd-server/$n" "{\"host\":\"infra$n.example.com\",\"port\":2380}"
    etcdctl put "/skydns/com/example/_tcp/_etcd-client/$n" "{\"host\":\"infra$n.example.com\",\"port\":2379}"
    etcdctl put "/skydns/com/example/infra$n" "{\"host\":\"127.0.1.1$n\"}"
done
use_name_server 127.0.0.1
eventually resolves infra2.example.com 127.0.1.12
[ "$(dig +noall +answer SRV _etcd-server._tcp.example.com | grep -c ' 2380 infra[012].example.com.$')" = 3 ]
[ "$(dig +noall +answer infra0.example.com infra1.example.com infra2.example.com | wc -l)" = 3 ]
for n in 0 1 2; do
    start "infra$n" etcd -name "infra$n" -discovery-srv example.com \
        -initial-advertise-peer-urls "http://infra$n.example.com:2380" -initial-cluster-token etcd-cluster-1 \
        -initial-cluster-state new -advertise-client-urls "http://infra$n.example.com:2379" \
        -listen-client-urls "http://127.0.1.1$n:2379" -listen-peer-urls "http://127.0.1.1$n:2380"
done
# After the second health check, each member knows the attributes of all members.
for n in 0 1 2 0 1 2; do eventually healthy "infra$n.example.com:2379"; done
[ "$(etcdctl --discovery-srv example.com member list | grep -c ', started, infra')" = 3 ]

# The search list completes the domain.
printf 'nameserver 127.0.0.1\nsearch com\noptions ndots:5\n' >resolv.conf
start gateway etcd gateway start --discovery-srv=example --insecure-discovery --listen-addr=127.0.0.1:23790
eventually etcdctl --endpoints=127.0.0.1:23790 put foo bar
