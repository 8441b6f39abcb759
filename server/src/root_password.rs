//! Proposes the password that `cairnctl reset-root-password` has left in the data directory.
//!
//! Invariant: the password changes through an ordinary log entry, so all members agree on it.

use std::time::Duration;

use cairn_core::api::{AuthOp, AuthRequest, AuthResponse, Request, ResponseBody};
use cairn_core::auth::ROOT;
use cairn_core::error::Error;
use cairn_datadir::data_dir::DataDir;
use cairn_datadir::root_password::{self, Reset};
use cairn_net::dispatch::handle::Handle;

/// The delay between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Changes the password if the directory has a new one. Tries again until the cluster has a quorum.
pub(crate) async fn reset(dir: DataDir, handle: Handle) {
    let reset = match root_password::pending(&dir) {
        Ok(Some(reset)) => reset,
        Ok(None) => return,
        Err(error) => return tracing::error!(error = error.message, "cannot reset the password of root"),
    };
    let mut last_error = None;
    let is_reset = loop {
        match try_reset(&handle, &reset).await {
            Ok(is_reset) => break is_reset,
            Err(Error::UserNotFound | Error::AuthFailed | Error::AuthNotEnabled) => break false,
            Err(error) if last_error.as_ref() != Some(&error) => {
                tracing::info!(%error, "cannot reset the password of root yet; trying again");
                last_error = Some(error);
            }
            Err(_) => {}
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    };
    // The file goes after the change, so that a crash cannot lose the reset. It goes before the log line, after which the
    // operator may set another password.
    if let Err(error) = root_password::clear(&dir) {
        tracing::error!(error = error.message, "the next start will reset the password of root again");
    }
    if is_reset {
        tracing::warn!("reset the password of root");
    } else {
        tracing::error!(
            "discarded the new password of root, because the password has changed since the command, or authentication is off"
        );
    }
}

/// Changes the password unless it is a later one than the reset has seen. Returns whether root has the new password.
async fn try_reset(handle: &Handle, reset: &Reset) -> Result<bool, Error> {
    let request = AuthRequest::Credentials { user: ROOT.to_owned() };
    let reply = handle.request(Request::Auth(request), None).await?;
    let ResponseBody::Auth(AuthResponse::Credentials { hash: Some(hash), .. }) = reply.response.body else {
        return Ok(false);
    };
    if hash != reset.old {
        // An attempt that timed out may have succeeded.
        return Ok(hash == reset.new);
    }
    let change = AuthOp::UserChangePassword { name: ROOT.to_owned(), password: reset.new.clone() };
    handle.request(Request::Auth(AuthRequest::Change(change)), None).await?;
    Ok(true)
}
