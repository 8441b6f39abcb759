//! `top`, which shows who loads and who fills the cluster: live on a terminal, and otherwise as one report.

mod measurements;
mod notes;
mod query;
mod render;
mod screen;
mod shorten;

use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use serde_json::Value;

pub(crate) use self::measurements::add_measurements;
use self::notes::notes;
use self::query::{Endpoints, LIMITS, ORDERS, Query, RESOURCES, SPACE, VIEWS};
pub(crate) use self::render::table;
use self::screen::{Input, Screen};
use crate::access::Access;
use crate::client::{Client, urls};
use crate::error::{CtlError, EXIT_BAD_CONNECTION, Outcome};
use crate::output::{self, Format};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The windows through which the live view cycles. It starts with the first, and a report covers the second.
const WINDOWS: [Duration; 4] =
    [Duration::from_secs(60), Duration::from_secs(300), Duration::from_secs(900), WINDOW_MAX];
const WINDOW_MAX: Duration = Duration::from_secs(3600);
const ROWS_MAX: usize = 100;

/// The arguments of `top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// The view
    args: Vec<String>,
    /// Print one report instead of the live view, which is the default without a terminal
    #[arg(long)]
    once: bool,
    /// Sort prefixes, clients or keys by load, requests, writes, failed, received, sent, time, events, leases or connections
    #[arg(long, default_value = "load")]
    sort: String,
    /// How far to look back, up to 1h (default 5m, and 1m in the live view)
    #[arg(long, value_parser = crate::parse::duration)]
    since: Option<Duration>,
    /// Maximum number of rows, up to 100
    #[arg(long, default_value = "20", value_parser = crate::parse::integer)]
    limit: i64,
    /// Split the space under this prefix by the next segment of its keys
    #[arg(long, default_value = "")]
    within: String,
}

/// Runs the command.
pub(crate) async fn run(client: &Client, args: TopArgs) -> Outcome {
    let is_terminal =
        std::io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
    let is_live = is_terminal && !args.once && client.format != Format::Json;
    let query = args.query(is_live)?;
    let urls = urls(client.endpoints().await?, client.global.is_secure());
    if urls.is_empty() {
        return Err(CtlError::new(EXIT_BAD_CONNECTION, "etcdclient: no available endpoints"));
    }
    if !matches!(client.format, Format::Simple | Format::Table | Format::Json) {
        return Err(client.format.unsupported());
    }
    let dialer = client.global.tls.dialer()?;
    let access = Access {
        dialer: &dialer,
        credentials: client.credentials().await?,
        timeout: client.global.command_timeout,
    };
    let mut endpoints = Endpoints::new(access, &urls);
    let report = endpoints.fetch(query).await?;
    if client.format == Format::Json {
        return output::print_line(&report.to_string());
    }
    if is_live {
        return follow(endpoints, query, report).await;
    }
    let table = render::table(&report, query.order, usize::MAX).join("\n");
    output::print_line(&format!("{table}\n\n{}", notes(&report).join("\n")))
}

impl TopArgs {
    fn query(&self, is_live: bool) -> Outcome<Query<'_>> {
        let view = match self.args.as_slice() {
            [] => VIEWS[0],
            [view] => one_of("view", &VIEWS, view)?,
            _ => return Err(CtlError::args("top takes at most one view")),
        };
        let order = one_of("--sort", &ORDERS, &self.sort)?;
        let window = self.since.unwrap_or(WINDOWS[usize::from(!is_live)]);
        if !(Duration::from_secs(1)..=WINDOW_MAX).contains(&window) {
            return Err(CtlError::args("--since must be between 1s and 1h"));
        }
        let rows_max = usize::try_from(self.limit).ok().filter(|limit| (1..=ROWS_MAX).contains(limit));
        let rows_max =
            rows_max.ok_or_else(|| CtlError::args(format!("--limit must be between 1 and {ROWS_MAX}")))?;
        if order != ORDERS[0] && !is_sortable(view) {
            return Err(CtlError::args("--sort applies only to prefixes, clients and keys"));
        }
        if self.since.is_some() && [RESOURCES, LIMITS].contains(&view) {
            return Err(CtlError::args(format!("--since does not apply to {view}, which shows the present")));
        }
        if !self.within.is_empty() && view != SPACE {
            return Err(CtlError::args("--within applies only to space"));
        }
        Ok(Query { view, order, window, rows_max, prefix: &self.within })
    }
}

fn one_of(what: &str, names: &[&'static str], given: &str) -> Outcome<&'static str> {
    let found = names.iter().copied().find(|name| *name == given);
    found.ok_or_else(|| CtlError::args(format!("unknown {what} {given:?}; use one of {}", names.join(", "))))
}

fn is_sortable(view: &str) -> bool {
    ![SPACE, RESOURCES, LIMITS, "watchers"].contains(&view)
}

/// Shows the live view until the user ends it. A failed refresh is shown, and tried again.
async fn follow(mut endpoints: Endpoints<'_>, mut query: Query<'_>, first: Value) -> Outcome {
    let mut screen = Screen::enter()?;
    let mut shown = Some(Ok(first));
    loop {
        let is_current = shown.is_some();
        let asked = query;
        let mut refresh = pin!(async {
            if is_current && asked.view == SPACE {
                // A scan reads the whole database, so only a key repeats it.
                std::future::pending::<()>().await;
            } else if is_current {
                tokio::time::sleep(REFRESH_INTERVAL).await;
            }
            endpoints.fetch(asked).await
        });
        shown = loop {
            screen.draw(&frame(query, shown.as_ref()))?;
            tokio::select! {
                report = &mut refresh => break Some(report),
                input = screen.input() => match input {
                    Input::Quit => return Ok(()),
                    Input::Resized => {}
                    Input::Key(key) => if let Some(changed) = after_key(query, key) {
                        query = changed;
                        break None;
                    },
                },
            }
        };
    }
}

fn after_key(query: Query<'_>, key: u8) -> Option<Query<'_>> {
    Some(match key {
        b'o' if is_sortable(query.view) => Query {
            order: ORDERS.into_iter().cycle().skip_while(|order| *order != query.order).nth(1)?,
            ..query
        },
        b't' if ![SPACE, RESOURCES, LIMITS].contains(&query.view) => Query {
            window: WINDOWS.into_iter().find(|window| *window > query.window).unwrap_or(WINDOWS[0]),
            ..query
        },
        _ => Query { view: VIEWS.into_iter().find(|view| view.starts_with(char::from(key)))?, ..query },
    })
}

fn frame(query: Query<'_>, report: Option<&Outcome<Value>>) -> Vec<String> {
    let settings = match query.view {
        SPACE | RESOURCES | LIMITS => String::new(),
        view if is_sortable(view) => format!("o:{} t:{}m ", query.order, query.window.as_secs().div_ceil(60)),
        _ => format!("t:{}m ", query.window.as_secs().div_ceil(60)),
    };
    let mut lines =
        vec![format!("p:prefixes c:clients k:keys w:watchers s:space r:resources l:limits {settings}q:quit")];
    match report {
        None => lines.push("Loading...".to_owned()),
        Some(Err(error)) => lines.extend(error.text.lines().map(cairn_diagnosis::printable)),
        Some(Ok(report)) => {
            let (_, width) = Screen::size();
            lines.extend(notes(report));
            lines.push(String::new());
            lines.extend(render::table(report, query.order, width));
        }
    }
    lines
}
