//! `user`, `role` and `auth` of the v2 API.

use cairn_client::escape::component;
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Client, Request, Response};
use super::error::{EXIT_ARGS, Failure};
use super::flags::{Flag, Parsed, switch, value};
use crate::error::{CtlError, Outcome};
use crate::login::read_password;
use crate::output::{print, print_line};

#[derive(Deserialize)]
struct User {
    user: String,
    #[serde(default)]
    roles: Option<Vec<Role>>,
}

#[derive(Deserialize)]
struct Role {
    role: String,
    #[serde(default)]
    permissions: Permissions,
}

#[derive(Default, Deserialize)]
struct Permissions {
    #[serde(default)]
    kv: Access,
}

#[derive(Default, Deserialize)]
struct Access {
    #[serde(default)]
    read: Option<Vec<String>>,
    #[serde(default)]
    write: Option<Vec<String>>,
}

/// Returns the flags of a subcommand of `user` or `role`.
pub(super) fn flags(group: &str, command: &str) -> &'static [Flag] {
    match (group, command) {
        ("user", "grant" | "revoke") => const { &[value(&["roles"])] },
        ("role", "grant" | "revoke") => {
            const { &[value(&["path"]), switch(&["read"]), switch(&["write"]), switch(&["readwrite", "rw"])] }
        }
        _ => &[],
    }
}

fn usage(text: &str) -> CtlError {
    CtlError::plain(EXIT_ARGS, text)
}

fn failed(failure: Failure) -> CtlError {
    CtlError::plain(EXIT_ARGS, failure.to_string())
}

async fn send(client: &Client, method: &str, path: String, document: Option<Value>) -> Outcome<Response> {
    let mut request = Request::new(method, path);
    if let Some(document) = document {
        request = request.json(&document);
    }
    client.plain(&request).await.map_err(failed)
}

fn read<T: for<'a> Deserialize<'a>>(response: &Response) -> Outcome<T> {
    serde_json::from_slice(&response.body).map_err(|_| failed(response.unparsable()))
}

fn only(args: &Parsed, what: &str) -> Outcome<String> {
    match args.words.as_slice() {
        [name] => Ok(name.clone()),
        _ => Err(usage(what)),
    }
}

/// Runs `auth enable|disable`.
pub(super) async fn auth(client: &Client, enable: bool, args: &Parsed) -> Outcome {
    if !args.words.is_empty() {
        return Err(usage("No arguments accepted"));
    }
    let method = if enable { "PUT" } else { "DELETE" };
    send(client, method, "/v2/auth/enable".to_owned(), None).await?;
    print_line(if enable { "Authentication Enabled" } else { "Authentication Disabled" })
}

/// Runs a subcommand of `user`.
pub(super) async fn user(client: &Client, command: &str, args: &Parsed) -> Outcome {
    if command == "list" {
        return users(client, args).await;
    }
    let name = only(args, "Please provide a username")?;
    let (name, password) = match (command, name.split_once(':')) {
        ("add", Some((name, password))) => (name.to_owned(), Some(password.to_owned())),
        _ => (name, None),
    };
    let path = format!("/v2/auth/users/{}", component(&name));
    match command {
        "get" => {
            let user: User = read(&send(client, "GET", path, None).await?)?;
            // etcdctl reads the roles twice, as names and then as objects, and prints an empty name for each object.
            let names: Vec<_> = user.roles.unwrap_or_default().into_iter().map(|role| role.role).collect();
            let roles = [vec![String::new(); names.len()], names].concat();
            return print_line(&format!("User: {}\nRoles: {}", user.user, roles.join(" ")));
        }
        "remove" => {
            send(client, "DELETE", path, None).await?;
            return print_line(&format!("User {name} removed"));
        }
        "add" => {
            let password = match password {
                Some(password) => password,
                None => read_password("New password: ")?,
            };
            send(client, "PUT", path, Some(json!({ "user": name, "password": password }))).await?;
            return print_line(&format!("User {name} created"));
        }
        "passwd" => {
            send(client, "GET", path.clone(), None).await?;
            let password = read_password("New password: ")?;
            send(client, "PUT", path, Some(json!({ "user": name, "password": password }))).await?;
            return print_line("Password updated");
        }
        _ => {}
    }
    let roles: Vec<_> = args.text("roles").split(',').filter(|role| !role.is_empty()).collect();
    if roles.is_empty() {
        return Err(usage("No roles specified; please use `--roles`"));
    }
    send(client, "GET", path.clone(), None).await?;
    send(client, "PUT", path, Some(json!({ "user": name, command: roles }))).await?;
    print_line(&format!("User {name} updated"))
}

async fn users(client: &Client, args: &Parsed) -> Outcome {
    #[derive(Deserialize)]
    struct Users {
        #[serde(default)]
        users: Option<Vec<User>>,
    }
    if !args.words.is_empty() {
        return Err(usage("No arguments accepted"));
    }
    let list: Users = read(&send(client, "GET", "/v2/auth/users".to_owned(), None).await?)?;
    let names =
        list.users.into_iter().flatten().map(|user| format!("{}\n", crate::terminal::name(&user.user)));
    print(names.collect::<String>().as_bytes())
}

/// Runs a subcommand of `role`.
pub(super) async fn role(client: &Client, command: &str, args: &Parsed) -> Outcome {
    if command == "list" {
        return roles(client, args).await;
    }
    let path_of = |name: &str| format!("/v2/auth/roles/{}", component(name));
    match command {
        "add" => {
            let name = only(args, "Please provide a role name")?;
            if client.plain(&Request::new("GET", path_of(&name))).await.is_ok() {
                return Err(usage(&format!("Role {name} already exists")));
            }
            send(client, "PUT", path_of(&name), Some(json!({ "role": name }))).await?;
            print_line(&format!("Role {name} created"))
        }
        "get" => {
            let name = only(args, "Please provide a role name")?;
            let role: Role = read(&send(client, "GET", path_of(&name), None).await?)?;
            let list = |paths: Option<Vec<String>>| {
                paths.into_iter().flatten().map(|path| format!("\t{path}\n")).collect::<String>()
            };
            let Access { read, write } = role.permissions.kv;
            print(
                format!("Role: {}\nKV Read:\n{}KV Write:\n{}", role.role, list(read), list(write)).as_bytes(),
            )
        }
        "remove" => {
            let name = only(args, "Please provide a role name")?;
            send(client, "DELETE", path_of(&name), None).await?;
            print_line(&format!("Role {name} removed"))
        }
        _ => permissions(client, command, args).await,
    }
}

async fn roles(client: &Client, args: &Parsed) -> Outcome {
    #[derive(Deserialize)]
    struct Roles {
        #[serde(default)]
        roles: Option<Vec<Role>>,
    }
    if !args.words.is_empty() {
        return Err(usage("No arguments accepted"));
    }
    let list: Roles = read(&send(client, "GET", "/v2/auth/roles".to_owned(), None).await?)?;
    let names =
        list.roles.into_iter().flatten().map(|role| format!("{}\n", crate::terminal::name(&role.role)));
    print(names.collect::<String>().as_bytes())
}

/// `role grant` and `role revoke`.
async fn permissions(client: &Client, command: &str, args: &Parsed) -> Outcome {
    let path = args.text("path");
    if path.is_empty() {
        return Err(usage("No path specified; please use `--path`"));
    }
    let kinds = ["read", "write", "readwrite"].map(|kind| args.is_on(kind));
    let kv = match kinds {
        [true, false, false] => json!({ "read": [path] }),
        [false, true, false] => json!({ "write": [path] }),
        [false, false, true] => json!({ "read": [path], "write": [path] }),
        _ => return Err(usage("Please specify exactly one of --read, --write or --readwrite")),
    };
    let name = only(args, "Please provide a role name")?;
    let url = format!("/v2/auth/roles/{}", component(&name));
    send(client, "GET", url.clone(), None).await?;
    send(client, "PUT", url, Some(json!({ "role": name, command: { "kv": kv } }))).await?;
    print_line(&format!("Role {name} updated"))
}
