//! Waits for the signals that stop a member or a proxy.

use std::process::ExitCode;
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How long a member may take to stop. systemd kills it after 90 s.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the last line may take to reach the log, which can be on the disk that hangs.
const LAST_LINE_TIMEOUT: Duration = Duration::from_secs(1);

/// The signals that stop the process: SIGTERM and SIGINT.
pub(crate) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(crate) fn new() -> Result<Self, String> {
        let listen = |kind| signal(kind).map_err(|error| format!("cannot listen for signals: {error}"));
        Ok(Self { terminate: listen(SignalKind::terminate())?, interrupt: listen(SignalKind::interrupt())? })
    }

    /// Waits for the next signal and returns its number.
    pub(crate) async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.terminate.recv() => SIGTERM,
            _ = self.interrupt.recv() => SIGINT,
        }
    }
}

/// Ends the process after [`STOP_TIMEOUT`], because a stop waits for threads that a disk can block. The next start
/// recovers as after a crash.
pub(crate) fn limit_stop() {
    let _ = std::thread::Builder::new().name("stop-deadline".into()).spawn(|| {
        std::thread::sleep(STOP_TIMEOUT);
        let _ = std::thread::Builder::new().spawn(|| {
            let seconds = STOP_TIMEOUT.as_secs();
            tracing::error!(
                zap_level = "fatal",
                seconds,
                "the member has not stopped in time; check its disk"
            );
        });
        std::thread::sleep(LAST_LINE_TIMEOUT);
        signal_hook::low_level::exit(1)
    });
}

/// Returns Go's name for the signal.
pub(crate) fn name(signal: i32) -> &'static str {
    if signal == SIGTERM { "terminated" } else { "interrupt" }
}

/// Terminates the process with the given signal. Service managers treat death by SIGTERM as a clean stop, but
/// exit status 143 as a failure.
pub(crate) fn reraise(signal: i32) -> ExitCode {
    let _ = signal_hook::low_level::emulate_default_handler(signal);
    ExitCode::from(128 + u8::try_from(signal).unwrap_or(0))
}
