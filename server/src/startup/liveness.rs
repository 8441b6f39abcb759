//! Tells the kubelet and systemd that the member is alive while it imports etcd's files. They would otherwise kill a long
//! import, which would then start over.

use std::time::Duration;

use futures::future::join_all;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::config::Config;
use crate::security::Security;
use crate::{ports, sd_notify};

/// The ports stay closed for this time, so that clients take a short import for a part of the restart.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// How often systemd's timeout is extended, and to what length. The latter is systemd's default for a whole start.
const NOTIFY_INTERVAL: Duration = Duration::from_secs(5);
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a probe in progress may take at the end.
const GRACE_PERIOD: Duration = Duration::from_millis(100);

/// The task that responds. It runs on the runtime's workers, while the import blocks the main thread.
pub(super) struct Liveness {
    running: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Liveness {
    pub(super) fn start(config: Config, security: Security) -> Self {
        let (running, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            if timeout(QUIET_TIME, &mut stopped).await.is_ok() {
                return;
            }
            let serving = ports::serve_import(&config, &security).unwrap_or_else(|error| {
                tracing::warn!(error, "cannot answer probes during the import");
                Vec::new()
            });
            loop {
                sd_notify::extend_timeout(START_TIMEOUT);
                if timeout(NOTIFY_INTERVAL, &mut stopped).await.is_ok() {
                    break;
                }
            }
            join_all(serving.into_iter().map(|serving| serving.shutdown(GRACE_PERIOD))).await;
        });
        Self { running, task }
    }

    /// Waits until the ports are free again.
    pub(super) async fn stop(self) {
        drop(self.running);
        // A panic of the task has ended the process.
        let _ = self.task.await;
    }
}
