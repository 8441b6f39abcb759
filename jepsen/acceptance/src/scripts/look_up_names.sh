# Usage: look_up_names.sh [EMULATOR]. Runs in new mount, network and pid namespaces, in an unpacked archive.
# The static programs must resolve names from /etc/hosts and DNS, on a host whose first source is a module that crashes them.
set -euo pipefail
trap '[ $? = 0 ] || cat log >&2' EXIT

echo '__attribute__((constructor)) static void crash(void) { __builtin_trap(); }' |
    "$CC" -shared -nostdlib -x c -o libnss_foreign.so.2 -
echo 'hosts: foreign files dns' >nsswitch.conf
# Only the second address of `from-file` has a server, and no `multi on` tells glibc to return it.
printf '127.0.1.1 from-file\n127.0.0.1 localhost from-file\n' >hosts
export RESOLV_HOST_CONF=/dev/null
printf 'nameserver 127.0.0.1\nsearch cairn.test\n' >resolv.conf
for file in nsswitch.conf hosts resolv.conf; do mount --bind $file /etc/$file; done
ip link set lo up
export LD_LIBRARY_PATH=$PWD

# The server looks up `localhost` in its default URLs.
"$@" ./etcd --listen-dns-urls udp://127.0.0.1:53 --dns-domain cairn.test >log 2>&1 &
eventually() {
    until "$@"; do
        kill -0 $!
        [ $SECONDS -lt 30 ]
        sleep 0.1
    done
}
eventually "$@" ./etcdctl --endpoints from-file:2379 put /skydns/test/cairn/from-dns '{"host":"127.0.0.1"}'
eventually "$@" ./etcdctl --endpoints from-dns:2379 endpoint health
