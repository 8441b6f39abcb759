//! Recovery drills with real processes. Each test runs the function of the same name in `scripts/recovery.sh`.

use cairn_e2e::process::Side;

fn drill(name: &str) {
    let (etcd, script) = (Side::Etcd.binary(), include_str!("scripts/recovery.sh"));
    super::documents::run(name, &format!("REAL_ETCD='{}'\n{script}\n{name}", etcd.display()));
}

macro_rules! drills {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            drill(stringify!($name));
        }
    )*};
}

drills! {
    restores_work_in_mounts_links_and_read_only_parents,
    a_failed_restore_changes_nothing_and_can_be_repeated,
    a_copied_database_is_complete_after_a_clean_stop,
    a_killed_member_is_exported_for_etcd,
    a_running_member_is_copied,
    v2_keys_and_users_survive_a_restore,
    restored_leases_have_their_full_ttl,
    backups_survive_data_loss_and_wrong_clocks,
    a_slow_request_is_not_ended_by_keepalive_pings,
    files_with_data_are_private,
}
