//! One run: starts a cluster and the application, makes a member sick, and heals it.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use cairn_harness::{Binary, Error, Result, TIMEOUT};
use tokio::time::sleep;

use super::application::Application;
use super::case::Case;
use super::illness::Illness;
use super::verdict::{ELECTION_TIMEOUT, RETURN_MAX, Verdict};
use crate::scenario::parity::limits::Measurement;
use crate::scenario::parity::site::{self, SICK};

/// Runs a case, and copies the logs of the members and of the application to `logs`.
pub(crate) async fn run(case: Case, server: Binary, program: PathBuf, logs: PathBuf) -> Result<Measurement> {
    let founders = if case.sickness.is_among_etcd() { Binary::etcd()? } else { server.clone() };
    site::isolate(founders, logs, async move |testbed, memory| {
        let illness = Illness::prepare(testbed, case, server, memory).await?;
        let verdict = measure(illness, &program).await?;
        Ok(Measurement { candidate: verdict.to_string(), etcd: None, misses: verdict.misses() })
    })
    .await
}

async fn measure(mut illness: Illness<'_>, program: &Path) -> Result<Verdict> {
    let cluster = illness.site.testbed.cluster();
    let mut application = Application::start(program, cluster.directory(), &cluster.client_urls())?;
    let served = application.time_until_served(illness.site.id, SystemTime::now(), TIMEOUT).await?;
    served.ok_or_else(|| Error::new("the member serves no client before the fault"))?;

    illness.inject().await?;
    illness.hold().await?;
    let has_exited = illness.site.testbed.has_exited(SICK);
    let is_down = !illness.site.sick().is_running();
    illness.heal().await?;
    let healed = SystemTime::now();
    // A sick member passes requests on, so only its health shows that it serves them itself.
    let own_recovery = illness.site.wait_serving(SICK).await.ok().and_then(|()| healed.elapsed().ok());
    // gRPC's pause grows with each refused connection, and no server can shorten it.
    if is_down && own_recovery.is_some() {
        application.reconnect();
    }
    let back = application.time_until_served(illness.site.id, healed, 2 * RETURN_MAX).await?;
    let back = back.zip(own_recovery).map(|(served, own)| served.max(own));
    // A member that returns too early fails the requests of this period.
    sleep(ELECTION_TIMEOUT).await;
    let (requests, summary) = application.finish().await?;

    let missing = illness.missing_modes();
    Ok(Verdict { requests, summary, onsets: illness.onsets, back, has_exited, missing })
}
