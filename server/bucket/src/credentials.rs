//! The credentials for S3.
//!
//! **Invariant:** only the named source is used. `object_store` falls back to the instance metadata service if it has no
//! other settings, so a source with a missing setting is an error here.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::{CredentialProvider, StaticCredentialProvider};

use crate::text;

const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

/// The value of `--archive-credentials`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialSource {
    /// `env`: the variables of AWS's tools.
    Environment,
    /// `file:PATH#PROFILE`: a credentials file, which is read for each request.
    File(PathBuf, String),
    /// `web-identity`: a role that is assumed with a token file.
    WebIdentity,
    /// `container`: the credential service of ECS or of EKS Pod Identity.
    Container,
    /// `instance-metadata`: the role of an EC2 instance.
    InstanceMetadata,
}

impl FromStr for CredentialSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match (text, text.strip_prefix("file:")) {
            (_, Some(file)) => {
                let (path, profile) = file.rsplit_once('#').unwrap_or((file, "default"));
                Self::File(path.into(), profile.to_owned())
            }
            ("env", _) => Self::Environment,
            ("web-identity", _) => Self::WebIdentity,
            ("container", _) => Self::Container,
            ("instance-metadata", _) => Self::InstanceMetadata,
            _ => return Err(format!("the source must be {}", Self::NAMES)),
        })
    }
}

impl CredentialSource {
    pub(crate) const NAMES: &str = "env, file:PATH, web-identity, container or instance-metadata";

    /// Returns whether the credentials come from a service outside the machine's own network link.
    pub(crate) fn is_remote(&self) -> bool {
        *self == Self::WebIdentity
    }

    pub(crate) fn configure(
        &self,
        builder: AmazonS3Builder,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<AmazonS3Builder, String> {
        let variable = |name: &str| {
            variable(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
        };
        let required = |name| variable(name).ok_or_else(|| format!("{name} is not set"));
        Ok(match self {
            Self::Environment => {
                builder.with_credentials(Arc::new(StaticCredentialProvider::new(keys(variable)?)))
            }
            Self::File(path, profile) => {
                let file = CredentialFile { path: path.clone(), profile: profile.clone() };
                file.read()?;
                builder.with_credentials(Arc::new(file))
            }
            Self::WebIdentity => variable("AWS_ENDPOINT_URL_STS")
                .into_iter()
                .fold(builder, |builder, url| builder.with_config(Key::StsEndpoint, url))
                .with_config(Key::WebIdentityTokenFile, required("AWS_WEB_IDENTITY_TOKEN_FILE")?)
                .with_config(Key::RoleArn, required("AWS_ROLE_ARN")?),
            Self::Container => match variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
                Some(path) => builder.with_config(Key::ContainerCredentialsRelativeUri, path),
                None => builder
                    .with_config(
                        Key::ContainerCredentialsFullUri,
                        required("AWS_CONTAINER_CREDENTIALS_FULL_URI")?,
                    )
                    .with_config(
                        Key::ContainerAuthorizationTokenFile,
                        required("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE")?,
                    ),
            },
            Self::InstanceMetadata => builder,
        })
    }
}

fn keys(setting: impl Fn(&str) -> Option<String>) -> Result<AwsCredential, String> {
    // The signer panics on a value that cannot be part of a header.
    let optional = |name| match setting(name).filter(|value| !value.is_empty()) {
        Some(value) if value.chars().any(char::is_control) => {
            Err(format!("{name} contains a control character"))
        }
        value => Ok(value),
    };
    let required = |name| optional(name)?.ok_or_else(|| format!("{name} is not set"));
    Ok(AwsCredential {
        key_id: required(KEY_ID)?,
        secret_key: required(SECRET_KEY)?,
        token: optional(TOKEN)?,
    })
}

#[derive(Debug)]
struct CredentialFile {
    path: PathBuf,
    profile: String,
}

impl CredentialFile {
    fn read(&self) -> Result<AwsCredential, String> {
        let (path, profile) = (self.path.display(), &self.profile);
        parse(&text::read(&self.path)?, profile)
            .map_err(|error| format!("{error} in the profile {profile:?} of {path}"))
    }
}

#[async_trait]
impl CredentialProvider for CredentialFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        self.read()
            .map(Arc::new)
            .map_err(|error| object_store::Error::Generic { store: "S3", source: error.into() })
    }
}

/// Parses a file in the format of `~/.aws/credentials`, or a file of variable assignments.
fn parse(text: &str, profile: &str) -> Result<AwsCredential, String> {
    let mut section = "default";
    let mut settings = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if let Some((name, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name.trim().trim_start_matches("profile ").trim_start();
            continue;
        }
        let is_prefix =
            |prefix: &&str| line.get(..prefix.len()).is_some_and(|it| it.eq_ignore_ascii_case(prefix));
        let command = ["export ", "set ", "$env:"].into_iter().find(is_prefix).unwrap_or_default();
        let Some((name, rest)) = line[command.len()..].split_once(['=', ':']) else { continue };
        let name = name.trim().to_ascii_uppercase();
        if section == profile && [KEY_ID, SECRET_KEY, TOKEN].contains(&name.as_str()) {
            let value = value(rest.trim(), !command.is_empty());
            settings.insert(name, value.map_err(|defect| format!("line {number} {defect}"))?.to_owned());
        }
    }
    keys(|name| settings.get(name).cloned())
}

/// Returns the value at the start of `text`, without its quotes, its comment and the semicolon that ends a command.
fn value(text: &str, is_command: bool) -> Result<&str, &'static str> {
    let is_end = |rest: &str| {
        let rest = rest.trim_start();
        let rest = if is_command { rest.trim_start_matches(';').trim_start() } else { rest };
        rest.is_empty() || rest.starts_with(['#', ';'])
    };
    let quote = text.chars().next().filter(|first| ['"', '\''].contains(first));
    let value = match quote {
        Some(quote) => {
            let end = text.match_indices(quote).skip(1).map(|(at, _)| at).find(|at| is_end(&text[at + 1..]));
            let value = &text[1..end.ok_or("lacks a closing quote, or has more text after it")?];
            if is_command && value.contains(quote) {
                return Err("has more than one quoted value");
            }
            value
        }
        None if is_command => {
            let (value, rest) = text.split_at(text.find([' ', '\t', ';']).unwrap_or(text.len()));
            if !is_end(rest) {
                return Err("has more text after its value");
            }
            value
        }
        None if text.starts_with("# ") => "",
        // A secret may contain `#` and `;`, so a comment needs a space before it.
        None => {
            let mut spaces = text.match_indices([' ', '\t']).map(|(at, _)| at);
            &text[..spaces.find(|at| is_end(&text[*at..])).unwrap_or(text.len())]
        }
    };
    if is_command && quote != Some('\'') && value.starts_with(['$', '`']) {
        return Err("needs a shell to expand its value");
    }
    if value.contains([char::REPLACEMENT_CHARACTER, '\u{2018}', '\u{201c}']) {
        return Err("has typographic quotes, or is not UTF-8");
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_as_people_write_them() {
        for (text, profile) in [
            (
                "\u{feff}[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n[x]\r\naws_access_key_id = c",
                "default",
            ),
            ("[profile x]\naws_access_key_id=a # new\n# aws_access_key_id=c\naws_secret_access_key=b=", "x"),
            ("export AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=\"b=\"\n", "default"),
            ("export AWS_ACCESS_KEY_ID=a;\nexport AWS_SECRET_ACCESS_KEY=\"b=\"; # new", "default"),
            ("SET AWS_ACCESS_KEY_ID=a\r$Env:AWS_SECRET_ACCESS_KEY='b='", "default"),
            ("aws_access_key_id: a\t# new\naws_secret_access_key : b= ; new", "default"),
        ] {
            let text = &text::lines(text.as_bytes());
            let found = parse(text, profile).unwrap();
            assert_eq!((found.key_id.as_str(), found.secret_key.as_str()), ("a", "b="), "{text}");
            assert!(parse(text, "other").is_err());
        }
    }

    #[test]
    fn a_secret_arrives_unchanged_or_its_line_is_named() {
        let secret =
            |line: &str| parse(&format!("aws_access_key_id = a\n{line}"), "default").map(|it| it.secret_key);
        for text in ["a#b;", ";a", "#a", "a b:c=", "a'", "$a"] {
            assert_eq!(secret(&format!("aws_secret_access_key = {text}")).as_deref(), Ok(text));
        }
        assert_eq!(secret("export AWS_SECRET_ACCESS_KEY='$a #b;'").as_deref(), Ok("$a #b;"));
        for text in ["\"a", "a; export B=b", "\"a\"; export B=\"b\"", "$OTHER", "\u{201c}a\u{201d}"] {
            assert!(
                secret(&format!("export AWS_SECRET_ACCESS_KEY={text}")).unwrap_err().starts_with("line 2 "),
                "{text}"
            );
        }
    }

    #[test]
    fn a_source_without_its_settings_does_not_fall_back_to_another() {
        for source in ["env", "file:/nonexistent", "web-identity", "container"] {
            let source: CredentialSource = source.parse().unwrap();
            assert!(source.configure(AmazonS3Builder::new(), |_| Some(String::new())).is_err(), "{source:?}");
        }
    }
}
