//! Long-running commands continue when their endpoint dies.

use cairn_e2e::script::{Step, await_lines, ctl, interrupt, script, spawn, stop, sync};
use cairn_e2e::transcript::compare_clients;

#[test]
fn long_running_commands_fail_over_to_the_next_endpoint() {
    let steps = vec![
        Step::Lead(1),
        spawn("watch", "watch k --prefix --endpoints={EPS}"),
        sync("watch", "k"),
        ctl("lease grant 3").capture("L", 0, 1),
        spawn("alive", "lease keep-alive {L} --endpoints={EPS}").collapsed(),
        await_lines("alive", 1),
        spawn("first", "lock l --ttl=5 --endpoints={EPS}"),
        await_lines("first", 1),
        spawn("second", "lock l --ttl=5 --endpoints={EPS}"),
        spawn("leader", "elect e one --endpoints={EPS}"),
        await_lines("leader", 2),
        spawn("observer", "elect -l e --endpoints={EPS}"),
        await_lines("observer", 2),
        ctl("put k1 before --endpoints={EPS}"),
        await_lines("watch", 3),
        Step::Kill(0),
        ctl("put k2 after --endpoints={EP1}"),
        ctl("del k1 --endpoints={EP1}"),
        await_lines("watch", 9),
        stop("watch"),
        // The lease has now been renewed for longer than its TTL.
        await_lines("alive", 7),
        ctl("lease timetolive {L} --endpoints={EP1}"),
        interrupt("first"),
        await_lines("second", 1),
        interrupt("second"),
        interrupt("leader"),
        ctl("get e/ --prefix --keys-only --endpoints={EP1}"),
        interrupt("observer"),
        stop("alive"),
        ctl("get k --prefix --endpoints={EPS}"),
        ctl("member list --endpoints={EPS}").sorted(),
    ];
    compare_clients(&script("cairnctl_failover", steps).members(3));
}
