//! `/v2/keys`, `/v2/stats` and `/v2/machines` with `curl`.

use super::run::Step::{self, Curl, Repeat};
use super::run::compare;

/// The transcripts include the headers of CORS, which Cairn sends only on request.
pub(super) const V2: &[&str] = &["--enable-v2=true", "--cors=*"];

fn curls(name: &'static str, lines: &[&'static str]) {
    compare(name, 1, V2, &lines.iter().copied().map(Curl).collect::<Vec<Step>>());
}

#[test]
fn reads_and_writes() {
    curls(
        "v2_reads_and_writes",
        &[
            "/v2/keys",
            "/v2/keys/",
            "/v2/keys/a",
            "/v2/keys/a -XPUT -d value=1",
            "/v2/keys/a -XPUT -d value=2",
            "/v2/keys/a -L -X PUT -d value=3",
            "/v2/keys/a?value=4 -XPUT",
            "/v2/keys/a?value=5 -XPUT -d value=6",
            "/v2/keys/a -XPUT --data-urlencode 'value=a b&<c>\"\\é'",
            "/v2/keys/a -XPUT -d value=%ff%00%0a+x",
            "/v2/keys/a -XPUT -H 'Content-Type: text/plain' -d value=7",
            "/v2/keys/a -XPUT",
            "/v2/keys/a",
            "/v2/keys/a?quorum=true",
            "/v2/keys/a -I",
            "/v2/keys/none -I",
            "/v2/keys/a/b -XPUT -d value=1",
            "/v2/keys/a/b",
            "/v2/keys/d/e/f -XPUT -d value=1",
            "/v2/keys/d/e/f/ -XPUT -d value=2",
            "/v2/keys/d/x%2Fy -XPUT -d value=%2F",
            "/v2/keys/d -XPUT -d value=1",
            "/v2/keys/d/_hidden -XPUT -d value=secret",
            "/v2/keys/d/_hidden",
            "/v2/keys/d?sorted=true",
            "/v2/keys/d?recursive=true&sorted=true",
            "/v2/keys/?recursive=true&sorted=true&quorum=true",
            "/v2/keys/d/q?quorum=true",
            "/v2/keys/new -XPUT -d value=1 -d noValueOnSuccess=true",
            "/v2/keys/new -XPUT -d value=2 -d noValueOnSuccess=true",
            "/v2/keys/new?noValueOnSuccess=true -XDELETE",
        ],
    );
}

#[test]
fn conditions() {
    curls(
        "v2_conditions",
        &[
            "/v2/keys/a?prevExist=true -XPUT -d value=1",
            "/v2/keys/a?prevExist=false -XPUT -d value=1",
            "/v2/keys/a?prevExist=false -XPUT -d value=1",
            "/v2/keys/a -XPUT -d value=2 -d prevExist=true",
            "/v2/keys/a -XPUT -d value=3 -d prevValue=two",
            "/v2/keys/a -XPUT -d value=3 -d prevValue=2",
            "/v2/keys/a -XPUT -d value=4 -d prevIndex=3",
            "/v2/keys/a -XPUT -d value=4 -d prevIndex=3 -d prevValue=x",
            "/v2/keys/a -XPUT -d value=4 -d prevIndex=6 -d prevValue=3",
            "/v2/keys/a -XPUT -d value=5 -d prevIndex=0",
            "/v2/keys/a -XPUT -d value=6 -d prevIndex=0 -d prevExist=true",
            "/v2/keys/none -XPUT -d value=6 -d prevValue=6",
            "/v2/keys/a?prevValue=x -XDELETE",
            "/v2/keys/a?prevIndex=1 -XDELETE",
            "/v2/keys/a?prevValue=6&prevIndex=9 -XDELETE",
            "/v2/keys/a?prevValue=6 -XDELETE",
            "/v2/keys/b -XPUT -d value=1",
            "/v2/keys/b -XDELETE -d prevValue=not-read-from-a-body",
            "/v2/keys/b -XDELETE",
        ],
    );
}

#[test]
fn directories() {
    curls(
        "v2_directories",
        &[
            "/v2/keys/d -XPUT -d dir=true",
            "/v2/keys/d -XPUT -d dir=true",
            "/v2/keys/d?prevExist=true -XPUT -d dir=true -d ttl=100",
            "/v2/keys/d?prevExist=true -XPUT -d dir=true",
            "/v2/keys/d?prevExist=true -XPUT -d value=x",
            "/v2/keys/d -XPUT -d value=x -d prevValue=y",
            "/v2/keys/f -XPUT -d value=1",
            "/v2/keys/f -XPUT -d dir=true",
            "/v2/keys/f -XDELETE",
            "/v2/keys/f?dir=true -XDELETE",
            "/v2/keys/q -XPOST -d value=job",
            "/v2/keys/q -XPOST -d value=job -d ttl=100",
            "/v2/keys/q -XPOST -d dir=true",
            "/v2/keys/ -XPOST -d value=top",
            "/v2/keys/q?recursive=true&sorted=true",
            "/v2/keys/q?dir=true -XDELETE",
            "/v2/keys/q?prevValue=x -XDELETE",
            "/v2/keys/q?recursive=true -XDELETE",
            "/v2/keys/ -XPUT -d value=1",
            "/v2/keys/ -XPUT -d value=1 -d prevExist=true",
            "/v2/keys/ -XPUT -d value=1 -d prevExist=false",
            "/v2/keys/ -XPUT -d value=1 -d prevValue=1",
            "/v2/keys/?recursive=true -XDELETE",
            "/v2/keys/?prevValue=1 -XDELETE",
        ],
    );
}

#[test]
fn bad_requests() {
    curls(
        "v2_bad_requests",
        &[
            "/v2/keys/a -XPATCH",
            "/v2/keys/a -XPUT -d ttl=x",
            "/v2/keys/a -XPUT -d ttl=-1",
            "/v2/keys/a -XPUT -d prevIndex=x",
            "/v2/keys/a?waitIndex=x",
            "/v2/keys/a?recursive=yes",
            "/v2/keys/a?sorted=x",
            "/v2/keys/a?wait=x",
            "/v2/keys/a?dir=x",
            "/v2/keys/a?quorum=x",
            "/v2/keys/a?stream=x",
            "/v2/keys/a?wait=true -XPUT -d value=1",
            "/v2/keys/a?wait=true -I",
            "/v2/keys/a -XPUT -d prevValue=",
            "/v2/keys/a -XPUT -d noValueOnSuccess=x",
            "/v2/keys/a -XPUT -d prevExist=",
            "/v2/keys/a -XPUT -d refresh=x",
            "/v2/keys/a -XPUT -d refresh=true -d value=x -d ttl=5",
            "/v2/keys/a -XPUT -d refresh=true",
            "/v2/keys/a -XPUT -d value=%zz",
            "/v2/keys/a -XPUT -d value=%2",
            "/v2/keys/a -XPUT -d 'value=a;b'",
            "/v2/keys/a?x=%zz",
            "/v2/keysx",
            "/v2",
            "/v2/stats",
            "/v2/stats/store -XPOST",
            "/v2/stats/leader",
            "/v2/machines",
            "/v2/machines -I",
            "/v2/machines -XPOST",
        ],
    );
}

#[test]
fn ttls() {
    compare(
        "v2_ttls",
        1,
        V2,
        &[
            Curl("/v2/keys/a -XPUT -d value=1 -d ttl=100"),
            Curl("/v2/keys/a"),
            Curl("/v2/keys/a -XPUT -d ttl=200 -d refresh=true -d prevExist=true"),
            Curl("/v2/keys/a -XPUT -d ttl=300 -d refresh=true"),
            Curl("/v2/keys/a -XPUT -d ttl=300 -d refresh=true -d prevValue=1"),
            Curl("/v2/keys/none -XPUT -d ttl=300 -d refresh=true"),
            Curl("/v2/keys/a -XPUT -d value=2 -d ttl="),
            Curl("/v2/keys/a -XPUT -d value=2 -d prevExist=true -d ttl=50"),
            Curl("/v2/keys/a -XPUT -d value=2 -d prevExist=true"),
            Curl("/v2/keys/x"),
        ],
    );
}

#[test]
fn history() {
    compare(
        "v2_history",
        1,
        V2,
        &[
            Curl("/v2/keys/one -XPUT -d value=1"),
            Repeat(1000, "/v2/keys/many -XPUT -d value=1"),
            Curl("/v2/keys/one?wait=true&waitIndex=4"),
            Curl("/v2/keys/many?wait=true&waitIndex=4"),
            Curl("/v2/keys/many?wait=true&waitIndex=5"),
            Curl("/v2/keys/many?wait=true&waitIndex=1004"),
            Curl("/v2/keys/many"),
        ],
    );
}
