//! The responses that come from the published status reflect every change that a client has seen.

use cairn_e2e::servers::Side;
use cairn_harness::http;

#[test]
fn a_healthy_member_lists_the_client_urls_of_the_members_that_were_healthy_before() {
    for _ in 0..3 {
        let cluster = Side::Cairn.start(3, &["--enable-v2"]);
        let urls = [0, 1, 2].map(|member| cluster.client_url(member));
        for url in &urls {
            cairn_e2e::wait::wait_until("the member is healthy", || {
                http::get(&format!("{url}/health")).is_ok_and(|health| health.contains("true"))
            });
            let members = http::get(&format!("{url}/v2/members")).unwrap();
            assert!(urls.iter().all(|url| members.contains(url)), "{members}");
        }
    }
}
