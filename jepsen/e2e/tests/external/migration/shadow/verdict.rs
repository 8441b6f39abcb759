//! A promotion rests on a comparison that began after the command.

use cairn_client::proto::etcdserverpb as pb;
use cairn_e2e::ctl::{Tool, ctl, try_ctl};
use cairn_e2e::wait::wait_until;
use cairn_harness::Process;
use cairn_harness::http::{self, Request};

use super::site::{Site, enable_auth};
use crate::migration::release::Release;
use crate::migration::site::ROOT;

#[test]
fn an_earlier_verdict_does_not_promote() {
    let mut site = Site::start(&Release::installed(), 1, &[]);
    // After the first comparison, only a request causes another.
    site.shadow.flags.push("--shadow-check-interval=1h".into());
    site.join();
    let (etcd_url, url) = (site.etcd.client_url(0), site.shadow.client_url());
    let request = |login: &str| {
        let request = Request::new("POST", &format!("{url}/shadow/compare"));
        http::send(&if login.is_empty() { request } else { request.basic_auth(login) })
            .map_or(0, |it| it.status)
    };
    wait_until("the shadow is verified", || request("") == 202 && try_ctl(&url, "convert status").is_ok());
    wait_until("the metric agrees", || http::metric(&url, "cairn_shadow_unverified").unwrap() == 0.0);

    ctl(&etcd_url, "user add nobody:secret");
    enable_auth(&etcd_url);
    wait_until("the shadow refuses an anonymous request", || request("") == 401);
    assert_eq!([request("nobody:secret"), request(ROOT)], [403, 202]);
    ctl(&etcd_url, &format!("--user={ROOT} auth disable"));
    wait_until("the shadow accepts any request", || request("") == 202);

    let login = site.etcd.directory().join("login");
    std::fs::remove_file(&login).unwrap();
    let old = site.client(0).must(pb::StatusRequest {}).header.unwrap().member_id;
    let line = format!(
        "convert replace {old:x} --name shadow --peer-urls {} --client-url {url}",
        site.shadow.peer_url()
    );
    let directory = site.etcd.directory().to_owned();
    let log = directory.join("convert.log");
    let start =
        || Process::spawn(Tool::Cairnctl.command_at(&etcd_url, &line).current_dir(&directory), &log).unwrap();
    let mut command = start();
    command.wait_for_log("--shadow-login-file").unwrap();
    let failure = try_ctl(&url, "convert status").unwrap_err();
    assert!(failure.contains("--shadow-login-file"), "{failure}");
    assert_eq!(http::metric(&url, "cairn_shadow_unverified").unwrap(), 1.0);
    command.kill();
    assert_eq!(site.status()["isPromoted"], false);

    std::fs::write(&login, ROOT).unwrap();
    let mut command = start();
    wait_until("the shadow is promoted", || {
        assert!(command.exit_status().is_none_or(|exit| exit.success()), "{}", command.log());
        site.status()["isPromoted"] == true
    });
}
