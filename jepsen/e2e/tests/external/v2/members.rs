//! `/v2/members`, which Cairn always serves and etcd serves only with `--enable-v2`.

use super::run::Step::{self, Curl};
use super::run::compare;

#[test]
fn members_api() {
    let json = "-H 'Content-Type: application/json'";
    let lines = [
        "/v2/members".to_owned(),
        "/v2/members/".to_owned(),
        "/v2/members/leader".to_owned(),
        "/v2/members/zz".to_owned(),
        "/v2/members -XPATCH".to_owned(),
        "/v2/members -XPOST -d {}".to_owned(),
        format!("/v2/members -XPOST {json} -d {{}}"),
        format!("/v2/members -XPOST {json} -d {{"),
        format!("/v2/members -XPOST {json} -d '{{\"peerURLs\":[\"foo\"]}}'"),
        "/v2/members/123 -XDELETE".to_owned(),
        "/v2/members/zz -XDELETE".to_owned(),
        "/v2/members/ -XDELETE".to_owned(),
        "/v2/members -XPUT".to_owned(),
        format!("/v2/members/123 -XPUT {json} -d '{{\"peerURLs\":[\"http://127.0.0.1:1\"]}}'"),
    ];
    let steps: Vec<Step> = lines.into_iter().map(|line| Curl(line.leak())).collect();
    compare("v2_members", 1, super::keys::V2, &steps);
}
