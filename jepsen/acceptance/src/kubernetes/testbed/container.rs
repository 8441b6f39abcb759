//! Runs a command as the first process of a container, without cgroups.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_harness::{Process, programs};
use rustix::process::{Pid, Signal, kill_process};

use super::api::{items, text};
use super::image::Image;

/// Everything that a container sees.
#[derive(Clone)]
pub(super) struct Container {
    image: Image,
    hostname: String,
    /// The address of its network namespace.
    pub(super) address: String,
    pub(super) variables: BTreeMap<String, String>,
    /// For each path in the container, the source and whether it is read-only. Parents sort first.
    mounts: BTreeMap<String, (PathBuf, bool)>,
    pub(super) user: u64,
    pub(super) group: u64,
    pub(super) has_read_only_root: bool,
}

impl Container {
    pub(super) fn new(image: &Image, hostname: &str, address: &str) -> Self {
        let variables = items(&image.config["Env"]).iter().filter_map(|entry| text(entry).split_once('='));
        let mut ids =
            text(&image.config["User"]).split_terminator(':').map(|id| id.parse().expect("a numeric user"));
        let mut container = Self {
            image: image.clone(),
            hostname: hostname.into(),
            address: address.into(),
            variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
            mounts: BTreeMap::new(),
            user: ids.next().unwrap_or(0),
            group: ids.next().unwrap_or(0),
            has_read_only_root: false,
        };
        for device in ["/dev/null", "/dev/random", "/dev/urandom"] {
            container.mount(device.as_ref(), device, true);
        }
        for (source, target) in &image.borrowed {
            container.mount(source, target, true);
        }
        container
    }

    pub(super) fn mount(&mut self, source: &Path, target: &str, is_read_only: bool) {
        let point = self.image.root.join(&target[1..]);
        let directory =
            if source.is_dir() { &point } else { point.parent().expect("a file is in a directory") };
        fs::create_dir_all(directory).expect("the image is writable");
        if !point.exists() {
            fs::write(&point, "").expect("the image is writable");
        }
        self.mounts.insert(target.into(), (source.into(), is_read_only));
    }

    /// Replaces each `$(NAME)` with the variable's value.
    pub(super) fn expand(&self, text: &str) -> String {
        self.variables
            .iter()
            .fold(text.into(), |text: String, (name, value)| text.replace(&format!("$({name})"), value))
    }

    /// Returns a command whose only child runs `words`. Commands of one container share its network and its volumes.
    pub(super) fn command<'a>(&self, words: impl IntoIterator<Item = &'a str>) -> Command {
        let root = self.image.root.display();
        let option = |is_read_only| if is_read_only { "ro" } else { "rw" };
        let mut script = format!(
            "hostname {}; mkdir -p '{root}/proc'; mount -o bind,{} '{root}' '{root}'; mount -t proc none '{root}/proc'\n",
            self.hostname,
            option(self.has_read_only_root)
        );
        for (target, (source, is_read_only)) in &self.mounts {
            let _ = writeln!(
                script,
                "mount -o bind,{} '{}' '{root}{target}'",
                option(*is_read_only),
                source.display()
            );
        }
        script.push_str("exec env -i \"$@\"");
        let mut command = programs::command("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.address));
        command.args(["unshare", "--mount", "--uts", "--pid", "--fork", "sh", "-ec", &script, "sh"]);
        command.args(self.variables.iter().map(|(name, value)| format!("{name}={value}")));
        command.arg(programs::find("unshare").expect("unshare is installed")).arg(format!("--root={root}"));
        command.arg(format!("--wd=/{}", text(&self.image.config["WorkingDir"])));
        command.args([format!("--setuid={}", self.user), format!("--setgid={}", self.group)]).args(words);
        command
    }
}

/// A started [`Container::command`]. Dropping it kills the container.
pub(super) struct Running(pub(super) Process);

impl Running {
    pub(super) fn has_exited(&mut self) -> bool {
        self.0.exit_status().is_some()
    }

    /// Sends a signal to the container's first process, if that exists.
    pub(super) fn signal(&self, signal: Signal) {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.0.pid()));
        if let Some(first) = children.ok().and_then(|list| Pid::from_raw(list.trim().parse().ok()?)) {
            let _ = kill_process(first, signal);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        crate::support::until("the container to exit", || {
            self.has_exited().then_some(()).or_else(|| {
                self.signal(Signal::KILL);
                None
            })
        });
    }
}
