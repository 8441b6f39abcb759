# The scrub reads the whole database from the disk, although the page cache has every block.
mount -t proc proc /proc
start member etcd --scrub-interval 1s
eventually healthy 127.0.0.1:2379
for key in a b c; do head -c 1000000 /dev/urandom | cairnctl put $key; done
cairnctl defrag

read_bytes() { awk '/^read_bytes/ { print $2 }' "$(dirname "$(grep -l scrub /proc/"$pid_member"/task/*/comm)")/io"; }
before=$(read_bytes)
has_read_the_values() { (($(read_bytes) - before >= 3000000)); }
eventually has_read_the_values
