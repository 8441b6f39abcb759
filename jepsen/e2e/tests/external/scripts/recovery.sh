# Recovery drills, one function each. One member runs at a time, on the default ports.
set -x
umask 022
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
V2=http://127.0.0.1:2379/v2

# up DATA_DIR [FLAGS]
up() {
    start member "${SERVER:-etcd}" --heartbeat-interval 20 --election-timeout 200 --data-dir "$@"
    eventually healthy 127.0.0.1:2379
}
terminate() { kill "$pid_member"; wait "$pid_member" || true; }
has() { test "$(cairnctl get "$1" --print-value-only "${@:3}")" = "$2"; }
# says TEXT COMMAND: the command succeeds and prints TEXT. refuses TEXT COMMAND: it fails and prints TEXT.
says() { "${@:2}" >said 2>&1 && grep -q -- "$1" said || { cat said; return 1; }; }
refuses() { ! "${@:2}" >said 2>&1 && grep -q -- "$1" said || { cat said; return 1; }; }
volume() { mkdir -p "$1"; mount -t tmpfs -o "size=${2:-200m}" tmpfs "$1"; }
read_only() { mount --rbind "$1" "$1"; mount -o remount,bind,ro "$1"; }
save_one_key() { up source; cairnctl put key value; cairnctl snapshot save saved.db; stop member; }
backups_written() { test "$(grep -c 'wrote and verified a backup' member.log)" -ge "$1"; }
# One backup may already be in progress.
await_backup() { eventually backups_written $(($(grep -c 'wrote and verified a backup' member.log) + 2)); }

restores_work_in_mounts_links_and_read_only_parents() {
    save_one_key
    volume mounted; mkdir mounted/lost+found
    mkdir linked; ln -s linked link
    volume parent; volume parent/data; read_only parent
    volume parts/member/wal; volume parts/member/snap
    volume inner/log
    for flags in mounted link parent/data parts "new/dir/ --wal-dir new/dir/wal" "inner --wal-dir $PWD/inner/log"; do
        cairnctl --data-dir $flags snapshot restore saved.db
        up $flags; has key value; stop member
    done
    test -L link
    mkdir here; (cd here; cairnctl snapshot --data-dir . restore ../saved.db)
    test -s here/member/snap/db

    echo '127.0.0.1 node.test' >hosts; mount --bind hosts /etc/hosts
    local restore="cairnctl snapshot restore saved.db --initial-advertise-peer-urls http://node.test:2380"
    refuses 'missing from' $restore --initial-cluster default=http://127.0.0.2:2380
    $restore --initial-cluster default=http://127.0.0.1:2380
}

a_failed_restore_changes_nothing_and_can_be_repeated() {
    save_one_key
    cp -r source before
    refuses 'not empty' cairnctl snapshot restore saved.db --data-dir source
    refuses 'not empty' cairnctl snapshot restore saved.db --data-dir new --wal-dir source/member/wal
    head -c 9000 saved.db >cut.db
    refuses 'not a database' cairnctl snapshot restore cut.db --skip-hash-check --data-dir new/dir --wal-dir new/log
    test ! -e new
    volume small 16k
    refuses 'No space' cairnctl snapshot restore saved.db --data-dir small
    test -z "$(ls -A small)"

    # The file size limit kills the process while it writes the database.
    if (ulimit -c 0 -f 16; cairnctl snapshot restore saved.db --data-dir killed); then exit 1; fi
    refuses 'has not finished' timeout 60 etcd --data-dir killed
    refuses 'not empty' cairnctl snapshot restore saved.db --data-dir killed --wal-dir source/member/wal
    diff -r before source
    cairnctl snapshot restore saved.db --data-dir killed
    # The state just before the last step.
    mv killed/member/snap/db{,.restoring}
    cairnctl snapshot restore saved.db --data-dir killed
    up killed; has key value
}

a_copied_database_is_complete_after_a_clean_stop() {
    for server in etcd "$REAL_ETCD"; do
        rm -rf source restored
        SERVER=$server up source
        cairnctl put key first; cairnctl put key last; terminate
        cp source/member/snap/db copy.db
        says '"revision":3' cairnctl snapshot status copy.db -w json
        refuses skip-hash-check cairnctl snapshot restore copy.db --data-dir restored
        cairnctl snapshot restore copy.db --skip-hash-check --data-dir restored
        says "^$(cairnctl hashkv copy.db)$" cairnctl hashkv source
        cmp copy.db source/member/snap/db
        up restored; has key last; has key first --rev 2; stop member
        cairnctl defrag --data-dir source
        SERVER=$server up source; has key last
        refuses 'in use' cairnctl defrag --data-dir source
        stop member
    done
}

a_killed_member_is_exported_for_etcd() {
    volume disk
    up disk/data --wal-dir disk/log; cairnctl put key first; terminate
    cp disk/data/member/snap/db early.db
    up disk/data --wal-dir disk/log --bcrypt-cost 4
    cairnctl user add ann:secret; cairnctl put key last; stop member
    # Whether or not a flush came in time, only the log has the last writes.
    cp early.db disk/data/member/snap/db
    read_only disk
    refuses member/wal cairnctl snapshot export out.db --data-dir disk/data
    refuses 'not a snapshot' cairnctl snapshot export early.db --database early.db
    cairnctl snapshot export out.db --database early.db
    says '"revision":2' etcdctl snapshot status out.db -w json
    cairnctl snapshot export out.db --data-dir disk/data --wal-dir disk/log
    etcdctl snapshot restore out.db --data-dir back
    SERVER=$REAL_ETCD up back; has key last; says ann cairnctl user list
}

a_running_member_is_copied() {
    up source --enable-v2
    start load curl -s -X PUT -d value=v "$V2/keys/load/[1-1000000]"
    eventually curl -sf $V2/keys/load/20
    cairnctl put key value
    ETCDCTL_API=2 cairnctl backup --data-dir source --backup-dir copy
    stop load; stop member
    up copy --enable-v2 --force-new-cluster; has key value; curl -sf $V2/keys/load/20
}

v2_keys_and_users_survive_a_restore() {
    up source --enable-v2 --backup-dir backups --backup-schedule 1s
    local long; long=$(printf '%033000d' 0)
    cairnctl put key value
    for key in dir/key _hidden "$long"; do curl -sf -o /dev/null -X PUT -d value=v2secret "$V2/keys/$key"; done
    read_v2() { curl -sf "$@" "$V2/keys/?recursive=true&sorted=true" $V2/keys/_hidden; }
    read_v2 >before
    cairnctl snapshot save open.db
    curl -sf -X PUT -d '{"user":"root","password":"pw"}' $V2/auth/users/root
    curl -sf -X PUT $V2/auth/enable
    # An anonymous caller of the v3 API must not get what the v2 API protects.
    cairnctl snapshot save anonymous.db
    refuses '^0$' grep -c v2secret anonymous.db
    says "lacks the cluster's v2 data" cairnctl snapshot restore anonymous.db --data-dir partial
    await_backup; stop member

    cairnctl backup restore backups --data-dir restored
    up restored --enable-v2 --bcrypt-cost 4
    read_v2 -u root:pw | cmp - before
    says true curl -sf $V2/auth/enable
    says root curl -sf -u root:pw $V2/auth/users
    cairnctl user add root:pw; cairnctl auth enable
    cairnctl --user root:pw snapshot save root.db; grep -q v2secret root.db
    stop member

    # etcd accepts the additional bucket and carries it along, but its contents are outdated from then on.
    says "^$(etcdctl snapshot status open.db)$" cairnctl snapshot status open.db
    etcdctl snapshot restore open.db --data-dir back
    SERVER=$REAL_ETCD up back; has key value; cairnctl snapshot save later.db; stop member
    cairnctl snapshot restore later.db --data-dir again
    up again --enable-v2; says 'Key not found' curl -s $V2/keys/dir/key
}

restored_leases_have_their_full_ttl() {
    up source
    curl -sf -d '{"ID":7,"TTL":16000}' http://127.0.0.1:2379/v3/lease/grant
    cairnctl snapshot save saved.db; stop member
    # Turns the row {ID: 7, TTL: 16000} and its length into a checkpoint {ID: 7, TTL: 16000, RemainingTTL: 100}.
    local row; row=$(LC_ALL=C grep -obUaP '\x08\x07\x10\x80\x7d' saved.db | cut -d: -f1)
    printf '\x18\x64' | dd of=saved.db bs=1 seek=$((row + 5)) conv=notrunc
    printf '\x07' | dd of=saved.db bs=1 seek=$((row - 12)) conv=notrunc
    cairnctl snapshot restore saved.db --skip-hash-check --data-dir restored
    up restored; says 'remaining(1[56]...s)' cairnctl lease timetolive 7
}

backups_survive_data_loss_and_wrong_clocks() {
    local flags="--backup-dir backups --backup-schedule 1s --backup-keep 1"
    up source $flags
    cairnctl snapshot save backups/backup-20990101T000000Z.db
    cairnctl put key first; cairnctl put key last
    await_backup; stop member
    grep -q 'dated in the future' member.log

    up emptied $flags; await_backup; stop member
    says 'revision 3' cairnctl backup restore backups --data-dir restored
    up emptied $flags; cairnctl put other 1; await_backup; stop member
    refuses 'name the file' cairnctl backup restore backups --data-dir ambiguous
    up emptied $flags; cairnctl put other 2; cairnctl put other 3; await_backup; stop member
    says 'revision 3,' cairnctl backup verify backups
    refuses '^0$' grep -c 'revision 2,' <(cairnctl backup verify backups)
    says 'revision 4' cairnctl backup restore backups --data-dir newest
}

a_slow_request_is_not_ended_by_keepalive_pings() {
    up source
    # An idle watch stands in for a long defragmentation. The server closes the connection at the fourth early ping.
    timeout 5 cairnctl watch key --keepalive-time 1s || test $? = 124
    refuses '^0$' grep -c 'too many pings' member.log
}

files_with_data_are_private() {
    umask 0; mkdir out
    up out/data --backup-dir out/backups --audit-log out/audit.log
    touch out/saved.db out/saved.db.part
    cairnctl put key value; cairnctl snapshot save out/saved.db
    eventually backups_written 1; terminate
    cairnctl snapshot export out/exported.db --data-dir out/data
    cairnctl snapshot restore out/saved.db --data-dir out/restored --wal-dir out/log
    cairnctl utl backup --data-dir out/data --backup-dir out/copy
    cairnctl defrag --data-dir out/data
    test -z "$(find out -mindepth 1 -perm /077)"
}
