//! Validates the authentication flags.

use cairn_net::admit::auth::JwtOptions;

use super::super::values::Values;
use super::super::{ConfigError, Notice, auth_token};
use crate::log::LogLevel;

/// Reads `--auth-token`; `None` means simple tokens.
pub(super) fn jwt(values: &Values) -> Result<Option<JwtOptions>, ConfigError> {
    auth_token::parse(values.str("auth-token"))
        .map_err(|(text, note)| values.bare_error("auth-token", text).note(note))
}

pub(super) fn bcrypt_cost(values: &Values, notices: &mut Vec<Notice>) -> u32 {
    match values.uint("bcrypt-cost") {
        cost @ 4..=31 => cost as u32,
        cost => {
            notices.push(Notice::new(
                LogLevel::Warn,
                "use default bcrypt cost instead of the invalid given cost",
                &[
                    ("min-cost", "4"),
                    ("max-cost", "31"),
                    ("default-cost", "10"),
                    ("given-cost", &cost.to_string()),
                ],
            ));
            10
        }
    }
}
