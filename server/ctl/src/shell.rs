//! The parts of the commands that are printed for an operator to paste into a shell.

use crate::args::Global;

/// Returns the flags with which the command has connected, without secrets. Omits each flag that `is_set` in
/// another way, because a flag must not repeat its variable.
pub(crate) fn connection_flags(global: &Global, is_set: impl Fn(&str) -> bool) -> String {
    let (tls, discovery) = (&global.tls, &global.discovery);
    let switch =
        |value: bool, default: bool| if value == default { String::new() } else { value.to_string() };
    let duration = |value, default| {
        Some(cairn_core::go::format_duration(value)).filter(|text| text != default).unwrap_or_default()
    };
    let flags = [
        (
            "endpoints",
            if discovery.discovery_srv.is_empty() { global.endpoints.join(",") } else { String::new() },
        ),
        ("discovery-srv", discovery.discovery_srv.clone()),
        ("discovery-srv-name", discovery.discovery_srv_name.clone()),
        ("insecure-discovery", switch(discovery.insecure_discovery, true)),
        ("cacert", tls.cacert.clone()),
        ("cert", tls.cert.clone()),
        ("key", tls.key.clone()),
        ("insecure-transport", switch(tls.insecure_transport, true)),
        ("insecure-skip-tls-verify", switch(tls.insecure_skip_tls_verify, false)),
        ("user", global.login.user.split(':').next().unwrap_or_default().to_owned()),
        ("dial-timeout", duration(global.dial_timeout, "2s")),
        ("command-timeout", duration(global.command_timeout, "5s")),
    ];
    let given = flags.into_iter().filter(|(flag, value)| !value.is_empty() && !is_set(flag));
    let mut words: Vec<String> = given.map(|(flag, value)| format!(" --{flag}={}", quoted(&value))).collect();
    if !global.login.auth_jwt_token.is_empty() && !is_set("auth-jwt-token") {
        words.push(" --auth-jwt-token=\"$TOKEN\"".to_owned());
    }
    words.concat()
}

/// Quotes a word for a shell, if it needs that.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = word.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.,:/".contains(letter));
    if is_plain {
        word.to_owned()
    } else {
        format!("'{}'", word.replace(char::is_control, " ").replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn printed_flags_connect_again_and_have_no_secret() {
        let line = "ctl --endpoints=a:1,[::1]:2 --cacert=ca.pem --key=k --user=root:secret --auth-jwt-token=secret version";
        let global = Cli::parse_from(line.split(' ')).global;
        assert_eq!(
            connection_flags(&global, |flag| flag == "key"),
            " --endpoints='a:1,[::1]:2' --cacert=ca.pem --user=root --auth-jwt-token=\"$TOKEN\""
        );
    }
}
