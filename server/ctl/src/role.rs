//! `role`: manages roles and their key permissions.

use std::fmt::Write as _;

use cairn_client::proto::authpb::{Permission, permission::Type};
use cairn_client::proto::etcdserverpb as pb;
use cairn_client::proto::etcdserverpb::auth_client::AuthClient;
use cairn_core::types::prefix_end;
use clap::{Args, Subcommand};
use prost::Message as _;

use crate::args::Words;
use crate::client::Client;
use crate::compat::Compat;
use crate::error::{CtlError, Outcome};
use crate::output::{self, Format, json, json::Object};

const FROM_KEY: &str =
    "a permission of keys that are greater than or equal to the given key using byte compare";

/// The subcommands of `role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Adds a new role
    #[command(override_usage = "<role name>")]
    Add(Words),
    /// Deletes a role
    #[command(override_usage = "<role name>")]
    Delete(Words),
    /// Gets detailed information of a role
    #[command(override_usage = "<role name>")]
    Get(Words),
    /// Lists all roles
    List(Words),
    /// Grants a key to a role
    #[command(
        override_usage = "[options] <role name> <permission type> <key> [endkey]",
        mut_arg("prefix", |flag| flag.help("grant a prefix permission")),
        mut_arg("from_key", |flag| flag.help(format!("grant {FROM_KEY}")))
    )]
    GrantPermission(KeyArgs),
    /// Revokes a key from a role
    #[command(
        override_usage = "<role name> <key> [endkey]",
        mut_arg("prefix", |flag| flag.help("revoke a prefix permission")),
        mut_arg("from_key", |flag| flag.help(format!("revoke {FROM_KEY}")))
    )]
    RevokePermission(KeyArgs),
}

/// The arguments that select a key range.
#[derive(Debug, Args)]
pub(crate) struct KeyArgs {
    /// a prefix permission
    #[arg(long)]
    prefix: bool,
    /// a permission of keys that are greater than or equal to the given key using byte compare
    #[arg(long)]
    from_key: bool,
    #[command(flatten)]
    words: Words,
}

impl KeyArgs {
    /// Returns the range that the arguments starting at index `at` select.
    fn range(&self, at: usize) -> Outcome<(Vec<u8>, Vec<u8>)> {
        let end_given = self.words.args.len() > at + 1;
        let key = self.words.bytes(at);
        let first = || if key.is_empty() { vec![0] } else { key.clone() };
        match (self.prefix, self.from_key) {
            (true, true) => Err(CtlError::args("--from-key and --prefix flags are mutually exclusive")),
            (true, false) if end_given => {
                Err(CtlError::args("unexpected endkey argument with --prefix flag"))
            }
            (false, true) if end_given => {
                Err(CtlError::args("unexpected endkey argument with --from-key flag"))
            }
            (true, false) => Ok((first(), prefix_end(&key))),
            (false, true) => Ok((first(), vec![0])),
            (false, false) => Ok((first(), self.words.bytes(at + 1))),
        }
    }
}

/// Runs a subcommand.
pub(crate) async fn run(client: &Client, command: RoleCommand) -> Outcome {
    match command {
        RoleCommand::Add(words) => {
            let name = words.only("role add command requires role name as its argument")?;
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let reply = client.call(auth.role_add(pb::AuthRoleAddRequest { name: name.clone() })).await?;
            output::print_done(
                client.format,
                client.global.hex,
                &reply.header,
                &reply,
                &format!("Role {name} created"),
            )
        }
        RoleCommand::Delete(words) => {
            let role = words.only("role delete command requires role name as its argument")?;
            let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
            let reply =
                client.call(auth.role_delete(pb::AuthRoleDeleteRequest { role: role.clone() })).await?;
            output::print_done(
                client.format,
                client.global.hex,
                &reply.header,
                &reply,
                &format!("Role {role} deleted"),
            )
        }
        RoleCommand::Get(words) => get(client, &words).await,
        RoleCommand::List(words) => list(client, &words).await,
        RoleCommand::GrantPermission(args) => grant(client, args).await,
        RoleCommand::RevokePermission(args) => revoke(client, args).await,
    }
}

async fn grant(client: &Client, args: KeyArgs) -> Outcome {
    if args.words.args.len() < 3 {
        let text = "role grant command requires role name, permission type, and key [endkey] as its argument";
        return Err(CtlError::args(text));
    }
    let kind = match args.words.text(1).to_uppercase().as_str() {
        "READ" => Type::Read,
        "WRITE" => Type::Write,
        "READWRITE" => Type::Readwrite,
        _ => return Err(CtlError::args(format!("invalid permission type: {}", args.words.text(1)))),
    };
    let (key, range_end) = args.range(2)?;
    let name = args.words.name(0)?;
    let perm = Permission { perm_type: kind.into(), key: key.into(), range_end: range_end.into() };
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let request = pb::AuthRoleGrantPermissionRequest { name: name.clone(), perm: Some(perm) };
    let reply = client.call(auth.role_grant_permission(request)).await?;
    output::print_done(
        client.format,
        client.global.hex,
        &reply.header,
        &reply,
        &format!("Role {name} updated"),
    )
}

async fn revoke(client: &Client, args: KeyArgs) -> Outcome {
    if args.words.args.len() < 2 {
        let text = "role revoke-permission command requires role name and key [endkey] as its argument";
        return Err(CtlError::args(text));
    }
    let (key, end) = args.range(1)?;
    let role = args.words.name(0)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let given = args.words.text(1);
    let line = match end.as_slice() {
        [] => format!("Permission of key {given} is revoked from role {role}"),
        [0] => format!("Permission of range [{given}, <open ended> is revoked from role {role}"),
        end => format!("Permission of range [{given}, {}) is revoked from role {role}", text(end)),
    };
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let request = pb::AuthRoleRevokePermissionRequest { role, key: key.into(), range_end: end.into() };
    let reply = client.call(auth.role_revoke_permission(request)).await?;
    output::print_done(client.format, client.global.hex, &reply.header, &reply, &line)
}

async fn get(client: &Client, words: &Words) -> Outcome {
    let role = words.only("role get command requires role name as its argument")?;
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let reply = client.call(auth.role_get(pb::AuthRoleGetRequest { role: role.clone() })).await?;
    show(client, &role, &reply)
}

/// Prints a role.
pub(crate) fn show(client: &Client, role: &str, reply: &pb::AuthRoleGetResponse) -> Outcome {
    match client.format {
        Format::Simple => output::print(describe(role, &reply.perm).as_bytes()),
        Format::Json => {
            let permission = |perm: &Permission| {
                Object::new()
                    .opt_number("permType", perm.perm_type)
                    .opt_bytes("key", &perm.key)
                    .opt_bytes("range_end", &perm.range_end)
                    .end()
            };
            let object = Object::new().header(&reply.header);
            output::print_line(&object.opt_list("perm", &reply.perm, permission).end())
        }
        Format::Fields => {
            let mut out = String::new();
            output::push_header(&mut out, &reply.header.unwrap_or_default(), client.global.hex);
            for perm in &reply.perm {
                let _ = writeln!(out, "\"PermType\" :  {}", perm.perm_type().as_str_name());
                let _ = writeln!(out, "\"Key\" : {}", output::quote(&perm.key));
                let _ = writeln!(out, "\"RangeEnd\" : {}", output::quote(&perm.range_end));
            }
            output::print(out.as_bytes())
        }
        Format::Protobuf => output::print(&reply.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

async fn list(client: &Client, words: &Words) -> Outcome {
    if !words.args.is_empty() {
        return Err(CtlError::args("role list command requires no arguments"));
    }
    let mut auth = AuthClient::new(client.connect().await?).max_decoding_message_size(usize::MAX);
    let reply = client.call(auth.role_list(pb::AuthRoleListRequest {})).await?;
    match client.format {
        Format::Simple => {
            let lines: String =
                reply.roles.iter().map(|role| format!("{}\n", crate::terminal::name(role))).collect();
            output::print(lines.as_bytes())
        }
        Format::Json => {
            let object = Object::new().header(&reply.header);
            output::print_line(&object.opt_list("roles", &reply.roles, |role| json::string(role)).end())
        }
        Format::Fields => {
            let mut out = String::new();
            output::push_header(&mut out, &reply.header.unwrap_or_default(), client.global.hex);
            out.push_str("\"Roles\" :");
            for role in &reply.roles {
                let _ = write!(out, " {}", output::quote(role.as_bytes()));
            }
            out.push('\n');
            output::print(out.as_bytes())
        }
        Format::Protobuf => output::print(&reply.encode_to_vec()),
        Format::Table => Err(client.format.unsupported()),
    }
}

/// Formats a role's permissions in the `simple` format.
fn describe(role: &str, permissions: &[Permission]) -> String {
    let mut out = format!("Role {}\n", crate::terminal::name(role));
    for (title, other) in [("KV Read:", Type::Write), ("KV Write:", Type::Read)] {
        out.push_str(title);
        out.push('\n');
        if role == "root" && permissions.is_empty() && Compat::V3_6.applies() {
            out.push_str("\t[, <open ended>\n");
        }
        for permission in permissions.iter().filter(|permission| permission.perm_type() != other) {
            let [key, end] = [&permission.key, &permission.range_end].map(|bytes| match &bytes[..] {
                // The first of all keys is shown as in etcdctl.
                [0] => "\0".to_owned(),
                bytes => crate::terminal::name(&String::from_utf8_lossy(bytes)).into_owned(),
            });
            let _ = match permission.range_end.as_ref() {
                [] => writeln!(out, "\t{key}"),
                [0] if key.is_empty() && matches!(Compat::current(), Compat::V3_4 | Compat::V3_5) => {
                    writeln!(out, "\t[, <open ended> (prefix )")
                }
                [0] => writeln!(out, "\t[{key}, <open ended>"),
                bytes if bytes == prefix_end(&permission.key) => {
                    writeln!(out, "\t[{key}, {end}) (prefix {key})")
                }
                _ => writeln!(out, "\t[{key}, {end})"),
            };
        }
    }
    out
}
