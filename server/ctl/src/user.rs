//! `user`, which manages users and their roles, and `auth`, which turns authentication on and off.

use cairn_client::Pool;
use cairn_client::proto::authpb::UserAddOptions;
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_core::error::Error;
use clap::{Args, Subcommand};
use prost::Message as _;

use crate::args::Words;
use crate::client::Client;
use crate::compat::SINCE_3_5;
use crate::error::{CtlError, Outcome};
use crate::login::{read_password, read_password_line};
use crate::output::{self, Format, json::Object};
use crate::role;

/// The subcommands of `auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Enables authentication
    Enable(Words),
    /// Disables authentication
    Disable(Words),
    /// Returns authentication status
    #[command(display_order = SINCE_3_5)]
    Status(Words),
}

/// The subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Adds a new user
    #[command(override_usage = "<user name or user:password> [options]")]
    Add(AddArgs),
    /// Deletes a user
    #[command(override_usage = "<user name>")]
    Delete(Words),
    /// Gets detailed information of a user
    #[command(override_usage = "<user name> [options]")]
    Get(GetArgs),
    /// Lists all users
    List(Words),
    /// Changes password of user
    #[command(
        override_usage = "<user name> [options]",
        mut_arg("interactive", |flag| {
            flag.help("If true, read password from stdin instead of interactive terminal")
        })
    )]
    Passwd(PasswdArgs),
    /// Grants a role to a user
    #[command(override_usage = "<user name> <role name>")]
    GrantRole(Words),
    /// Revokes a role from a user
    #[command(override_usage = "<user name> <role name>")]
    RevokeRole(Words),
}

/// The flag that selects how a new password is read.
#[derive(Debug, Args)]
pub(crate) struct Interactive {
    /// Read password from stdin instead of interactive terminal
    #[arg(long, default_value = "true")]
    interactive: bool,
}

/// The arguments of `user add`.
#[derive(Args)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    interactive: Interactive,
    /// Supply password from the command line flag
    #[arg(long, default_value = "")]
    new_user_password: String,
    /// Create a user without password (CN based auth only)
    #[arg(long)]
    no_password: bool,
    #[command(flatten)]
    words: Words,
}

impl std::fmt::Debug for AddArgs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AddArgs(..)")
    }
}

/// The arguments of `user get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// Show permissions of roles granted to the user
    #[arg(long)]
    detail: bool,
    #[command(flatten)]
    words: Words,
}

/// The arguments of `user passwd`.
#[derive(Debug, Args)]
pub(crate) struct PasswdArgs {
    #[command(flatten)]
    interactive: Interactive,
    #[command(flatten)]
    words: Words,
}

/// Runs a subcommand of `auth`.
pub(crate) async fn auth(client: &Client, command: AuthCommand) -> Outcome {
    let (name, words) = match &command {
        AuthCommand::Enable(words) => ("enable", words),
        AuthCommand::Disable(words) => ("disable", words),
        AuthCommand::Status(words) => ("status", words),
    };
    if !words.args.is_empty() {
        return Err(CtlError::args(format!("auth {name} command does not accept any arguments")));
    }
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    match command {
        AuthCommand::Enable(_) => {
            enable(client, &mut auth).await?;
            output::print_line("Authentication Enabled")
        }
        AuthCommand::Disable(_) => {
            client.call(auth.auth_disable(pb::AuthDisableRequest {})).await?;
            output::print_line("Authentication Disabled")
        }
        AuthCommand::Status(_) => {
            let status = client.call(auth.auth_status(pb::AuthStatusRequest {})).await?;
            match client.format {
                Format::Simple => output::print_line(&format!(
                    "Authentication Status: {}\nAuthRevision: {}",
                    status.enabled, status.auth_revision
                )),
                Format::Json => output::print_line(
                    &Object::new()
                        .header(&status.header)
                        .opt_bool("enabled", status.enabled)
                        .opt_number("authRevision", status.auth_revision)
                        .end(),
                ),
                Format::Protobuf => output::print(&status.encode_to_vec()),
                Format::Fields | Format::Table => Err(client.format.unsupported()),
            }
        }
    }
}

/// Enables authentication. If the root user lacks the root role, grants that role first.
pub(crate) async fn enable(client: &Client, auth: &mut AuthClient<Pool>) -> Outcome {
    let first = client.call(auth.auth_enable(pb::AuthEnableRequest {})).await;
    match first {
        Err(error) if error.cause() == Some(Error::RootRoleNotExist) => {}
        other => return other.map(drop),
    }
    let name = || "root".to_owned();
    match client.call(auth.role_add(pb::AuthRoleAddRequest { name: name() })).await {
        Err(error) if error.cause() != Some(Error::RoleExists) => return Err(error),
        _ => {}
    }
    let grant = pb::AuthUserGrantRoleRequest { user: name(), role: name() };
    client.call(auth.user_grant_role(grant)).await?;
    client.call(auth.auth_enable(pb::AuthEnableRequest {})).await.map(drop)
}

/// Runs a subcommand of `user`.
pub(crate) async fn run(client: &Client, command: UserCommand) -> Outcome {
    match command {
        UserCommand::Add(args) => add(client, args).await,
        UserCommand::Delete(words) => {
            let name = words.only("user delete command requires user name as its argument")?;
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let reply =
                client.call(auth.user_delete(pb::AuthUserDeleteRequest { name: name.clone() })).await?;
            output::print_done(
                client.format,
                client.global.hex,
                &reply.header,
                &reply,
                &format!("User {name} deleted"),
            )
        }
        UserCommand::Get(args) => get(client, args).await,
        UserCommand::List(words) => {
            if !words.args.is_empty() {
                return Err(CtlError::args("user list command requires no arguments"));
            }
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let reply = client.call(auth.user_list(pb::AuthUserListRequest {})).await?;
            match client.format {
                Format::Simple => {
                    let lines: String =
                        reply.users.iter().map(|user| format!("{}\n", crate::terminal::name(user))).collect();
                    output::print(lines.as_bytes())
                }
                Format::Json => {
                    let object = Object::new().header(&reply.header);
                    output::print_line(
                        &object.opt_list("users", &reply.users, |user| output::json::string(user)).end(),
                    )
                }
                Format::Protobuf => output::print(&reply.encode_to_vec()),
                Format::Fields | Format::Table => Err(client.format.unsupported()),
            }
        }
        UserCommand::Passwd(args) => {
            let name = args.words.only("user passwd command requires user name as its argument")?;
            let password = new_password(&name, &args.interactive)?;
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let change = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
            let reply = client.call(auth.user_change_password(change)).await?;
            output::print_done(client.format, client.global.hex, &reply.header, &reply, "Password updated")
        }
        UserCommand::GrantRole(words) => {
            let message = "user grant command requires user name and role name as its argument";
            let (user, role) = pair(&words, message)?;
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let grant = pb::AuthUserGrantRoleRequest { user: user.clone(), role: role.clone() };
            let reply = client.call(auth.user_grant_role(grant)).await?;
            output::print_done(
                client.format,
                client.global.hex,
                &reply.header,
                &reply,
                &format!("Role {role} is granted to user {user}"),
            )
        }
        UserCommand::RevokeRole(words) => {
            let message = "user revoke-role requires user name and role name as its argument";
            let (name, role) = pair(&words, message)?;
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let revoke = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
            let reply = client.call(auth.user_revoke_role(revoke)).await?;
            output::print_done(
                client.format,
                client.global.hex,
                &reply.header,
                &reply,
                &format!("Role {role} is revoked from user {name}"),
            )
        }
    }
}

fn pair(words: &Words, message: &str) -> Outcome<(String, String)> {
    if words.args.len() == 2 { Ok((words.name(0)?, words.name(1)?)) } else { Err(CtlError::args(message)) }
}

async fn add(client: &Client, args: AddArgs) -> Outcome {
    let given = args.words.only("user add command requires user name as its argument")?;
    let mut options = UserAddOptions::default();
    let (name, password) = if args.no_password {
        options.no_password = true;
        (given, String::new())
    } else if !args.new_user_password.is_empty() {
        (given, args.new_user_password)
    } else if let Some((name, password)) = given.split_once(':') {
        if name.is_empty() {
            return Err(CtlError::args("empty user name is not allowed"));
        } else if password.is_empty() {
            // An unset variable in `root:$PASSWORD` would admit anybody.
            return Err(CtlError::args("empty password"));
        }
        (name.to_owned(), password.to_owned())
    } else {
        let password = new_password(&given, &args.interactive)?;
        (given, password)
    };
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let request =
        pb::AuthUserAddRequest { name: name.clone(), password, options: Some(options), ..Default::default() };
    let reply = client.call(auth.user_add(request)).await?;
    output::print_done(
        client.format,
        client.global.hex,
        &reply.header,
        &reply,
        &format!("User {name} created"),
    )
}

pub(crate) fn new_password(name: &str, how: &Interactive) -> Outcome<String> {
    let password = if how.interactive {
        read_password(&format!("Password of {name}: "))?
    } else {
        read_password_line()?
    };
    if password.is_empty() {
        return Err(CtlError::args("empty password"));
    }
    if !how.interactive {
        return Ok(password);
    }
    let again = read_password(&format!("Type password of {name} again for confirmation: "))?;
    if password == again { Ok(password) } else { Err(CtlError::args("given passwords are different")) }
}

async fn get(client: &Client, args: GetArgs) -> Outcome {
    let name = args.words.only("user get command requires user name as its argument")?;
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let reply = client.call(auth.user_get(pb::AuthUserGetRequest { name: name.clone() })).await?;
    if args.detail {
        output::print_line(&format!("User: {name}"))?;
        for role in &reply.roles {
            let permissions =
                client.call(auth.role_get(pb::AuthRoleGetRequest { role: role.clone() })).await?;
            output::print_line("")?;
            role::show(client, role, &permissions)?;
        }
        return Ok(());
    }
    match client.format {
        Format::Simple => {
            let roles: String =
                reply.roles.iter().map(|role| format!(" {}", crate::terminal::name(role))).collect();
            output::print_line(&format!("User: {name}\nRoles:{roles}"))
        }
        Format::Json => {
            let object = Object::new().header(&reply.header);
            output::print_line(
                &object.opt_list("roles", &reply.roles, |role| output::json::string(role)).end(),
            )
        }
        Format::Protobuf => output::print(&reply.encode_to_vec()),
        Format::Fields | Format::Table => Err(client.format.unsupported()),
    }
}
