#!/bin/bash
# make.sh SERVER NAME
#
# Writes NAME.tar.gz next to this script: a data directory of the released binary SERVER. Its log contains every
# kind of command and membership change, and its database dates from the first start, so a later version has to
# apply the whole log. NAME.txt gets the output of show.sh. The script takes five minutes, because it waits for
# the first lease checkpoint. It needs etcdctl 3.4.
set -eu
server=$(realpath "$1") name=$2 port=${PORT:-29500}
here=$(dirname "$(realpath "$0")")
work=$(mktemp -d)
trap 'kill -9 $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT
export ETCDCTL_API=3

url() { echo "http://127.0.0.1:$((port + $1))"; }
ctl() { etcdctl --endpoints "$(url 0)" "$@"; }
until_ok() { for _ in $(seq 200); do "$@" >/dev/null 2>&1 && return; ctl put busy "$RANDOM" >/dev/null || true; done; echo "never: $*"; exit 1; }

start() { # NAME NUMBER INITIAL STATE
  "$server" --name "$1" --data-dir "$work/$1" --listen-client-urls "$(url "$2")" --advertise-client-urls "$(url "$2")" \
    --listen-peer-urls "$(url $(($2 + 1)))" --initial-advertise-peer-urls "$(url $(($2 + 1)))" --initial-cluster "$3" \
    --initial-cluster-state "$4" --strict-reconfig-check=false --quota-backend-bytes 262144 >"$work/$1.log" 2>&1 &
}

every_command() { # NAME
  ctl put a 1; ctl put a 2; ctl put b 1; ctl del b
  printf 'value("a") = "2"\n\nput a 3\nput c 1\n\n\n' | ctl txn
  ctl compaction 3
  kept=$(ctl lease grant 86400 | cut -d' ' -f2); revoked=$(ctl lease grant 600 | cut -d' ' -f2)
  short=$(ctl lease grant 2 | cut -d' ' -f2)
  ctl put leased v --lease="$kept"; ctl put revoked v --lease="$revoked"; ctl put expired v --lease="$short"
  ctl lease revoke "$revoked"
  id=$(ctl member add second --learner --peer-urls "$(url 3)" | sed -n 's/^Member *\([0-9a-f]*\) added.*/\1/p')
  start second 2 "$1=$(url 1),second=$(url 3)" existing
  second=$!
  until_ok ctl member promote "$id"
  ctl member update "$id" --peer-urls "http://localhost:$((port + 3))"
  ctl member remove "$id"
  kill -9 "$second"; rm -rf "$work/second"
  head -c 300000 /dev/zero | tr '\0' x | ctl put large && exit 1
  until_ok sh -c "etcdctl --endpoints $(url 0) alarm list | grep -q NOSPACE"
  ctl alarm disarm
  until_ok sh -c "! etcdctl --endpoints $(url 0) get expired | grep -q expired"
  ctl put last write
}

start "$name" 0 "$name=$(url 1)" new
member=$!
until_ok ctl put first write
cp "$work/$name/member/snap/db" "$work/db"
ctl lease grant 3600
sleep 301
every_command "$name"
"$here/show.sh" "$(url 0)" >"$here/$name.txt"
kill -9 "$member"; wait "$member" || true
cp "$work/db" "$work/$name/member/snap/db"
tar -C "$work" --exclude '*.spare' --sort=name --owner=0 --group=0 -cf - "$name" | gzip -9n >"$here/$name.tar.gz"
