//! Tests a full disk, corrupt files and a data directory that is in use.
//!
//! The server's error messages are printed for any binary. Their content is asserted for Cairn only, because
//! etcd verifies less of its files at startup. For both servers, every acknowledged write must be present
//! once the disk has space again.
//!
//! The full disk is a small tmpfs, and mounting it requires root.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_harness::client::{Client, Event, Outcome, prefix_range};
use cairn_harness::figures::Figures;
use cairn_harness::{Binary, Deadline, Error, Member, Ports, Result, TIMEOUT, http, programs, random_text};
use clap::ValueEnum;
use tempfile::TempDir;

use crate::{control, report};

const PREFIX: &str = "env/";

/// How long a server with corrupt files may take to either exit or become healthy.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// The flags of `environment`.
#[derive(Clone, Debug, clap::Args)]
pub struct Environment {
    /// Size of the disk that is filled, in MiB.
    #[arg(long, default_value_t = 192)]
    pub disk_mib: u64,
    /// MiB to write before files are corrupted; must be enough to close a log segment.
    #[arg(long, default_value_t = 80)]
    pub written_mib: usize,
    /// The checks to run, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Check::value_variants().to_vec())]
    pub checks: Vec<Check>,
}

/// One independent part of the scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Check {
    /// Start a second process on the same data directory.
    DirectoryInUse,
    /// Fill the disk and then enlarge it. Requires root.
    FullDisk,
    /// Flip a bit in a closed log segment.
    CorruptLog,
    /// Flip bits in the database file, and truncate the file.
    CorruptDatabase,
}

/// The result of starting a server on corrupt or locked files.
enum Start {
    /// The process exited with this code and log.
    Failed { code: Option<i32>, log: String },
    /// The server became healthy.
    Healthy,
    /// The server runs with the CORRUPT alarm, and has written this log.
    Alarmed { log: String },
    /// The process neither exited nor became healthy in time.
    Undecided,
}

/// The first problem of each kind that occurred while corrupt data was read.
struct Reads {
    /// A key that is missing or has a different value than was written.
    wrong: Option<String>,
    /// A key that could not be read, with the error and the server's log.
    failed: Option<(String, String)>,
}

impl Environment {
    /// Runs the scenario.
    ///
    /// # Errors
    /// An acknowledged write is lost, the tmpfs cannot be mounted, or a message of Cairn lacks a required
    /// detail.
    pub async fn run(&self, binary: &Binary) -> Result<Figures> {
        let mut checks = Vec::new();
        for check in &self.checks {
            match check {
                Check::DirectoryInUse => checks.push(("directory in use", self.second_process(binary).await)),
                Check::FullDisk => checks.push(("full disk", self.full_disk(binary).await)),
                Check::CorruptLog => checks.push(("corrupt log", self.damaged_log(binary).await)),
                Check::CorruptDatabase => {
                    for (what, damage) in [
                        ("corrupt value in db", damage_value as Damage),
                        ("corrupt first byte of db", damage_header),
                        ("truncated db", truncate),
                    ] {
                        checks.push((what, self.damaged_database(binary, what, damage).await));
                    }
                }
            }
        }
        // The checks are independent, so all failures are reported together.
        let mut figures = Figures::default();
        let mut failed = Vec::new();
        for (what, outcome) in checks {
            match outcome {
                Ok(more) => {
                    report::holds(what, 1, "start or run");
                    figures.extend(more);
                }
                Err(error) => failed.push((what, error)),
            }
        }
        if failed.is_empty() {
            return Ok(figures);
        }
        let names: Vec<&str> = failed.iter().map(|(what, _)| *what).collect();
        let error = Error::new(format!("{} checks failed: {}", failed.len(), names.join("; ")));
        let error = error.with(format!("figures of the checks that passed:\n{figures}"));
        Err(failed.into_iter().fold(error, |all, (what, error)| all.with(format!("==== {what}: {error}"))))
    }

    async fn second_process(&self, binary: &Binary) -> Result<Figures> {
        let mut instance = Instance::new(binary)?;
        instance.start().await?;
        let mut second = Member::new(&binary.path, instance.root.path(), "second", Ports::free());
        second.data_dir.clone_from(&instance.member.data_dir);
        control::spawn(&mut second)?;
        let start = wait_for_start(&mut second).await;
        let mut figures = Figures::default();
        describe(&mut figures, "a second process on the directory", &start);
        let directory = instance.member.data_dir.to_string_lossy().into_owned();
        match &start {
            Start::Failed { code, log } if *code != Some(0) && log.contains(&directory) => {}
            _ if !binary.cairn => {}
            _ => {
                return Err(instance.failure("the second process must exit and name the directory", &figures));
            }
        }
        control::kill(&mut second);
        instance.member.wait_healthy_async(START_TIMEOUT).await?;
        Ok(figures)
    }

    async fn full_disk(&self, binary: &Binary) -> Result<Figures> {
        let mut figures = Figures::default();
        let mut instance = Instance::new(binary)?;
        instance.mount = Some(Mount::tmpfs(&instance.member.data_dir, self.disk_mib)?);
        instance.start().await?;
        let value = random_text(256 << 10);
        let mut acked = 0;
        let mut refusal = None;
        // The puts add up to twice the disk's size, so one of them must fail.
        for number in 0..self.disk_mib * 8 {
            match instance.client().put(&format!("{PREFIX}{number:06}"), &format!("{number:06}{value}")).await
            {
                Outcome::Ok(_) => acked = number + 1,
                Outcome::Refused(error) | Outcome::Unknown(error) => {
                    refusal = Some(error);
                    break;
                }
            }
        }
        let refusal = refusal.ok_or_else(|| instance.failure("the disk never became full", &figures))?;
        figures.add("full disk: acknowledged puts, first error", format!("{acked} puts, {refusal}"));
        // A process that cannot write its log must exit. Give it time to log the reason.
        let exited = instance.member.process().wait_exit_async(Duration::from_secs(5)).await.is_ok();
        let log = instance.member.log();
        let quota_error = refusal.contains("database space exceeded");
        let reasons =
            ["no space left", "os error 28", "enospc", "storagefull", "storage full", "disk is full"];
        let reason = log.lines().rev().find(|line| reasons.iter().any(|r| line.to_lowercase().contains(r)));
        figures.add("full disk: the process", if exited { "exited" } else { "kept running" });
        figures.add("full disk: log message", reason.map_or("none", |line| line.get(..300).unwrap_or(line)));
        if binary.cairn && !quota_error && reason.is_none() {
            return Err(instance.failure("a full disk must be reported", &figures));
        }
        if let Some(mount) = &instance.mount {
            mount.resize(self.disk_mib * 3)?;
        }
        if exited {
            control::spawn(&mut instance.member)?;
        }
        // If the server kept running, its alarm keeps /health false until the alarm is disarmed.
        instance.client().disarm().await.ok();
        if let Err(error) = instance.member.wait_healthy_async(TIMEOUT).await {
            return Err(instance.failure(&error.to_string(), &figures));
        }
        for number in 0..acked {
            let key = format!("{PREFIX}{number:06}");
            let read = instance.client().read(&key).await.or_fail("read after the disk was enlarged");
            let read = read.map_err(|error| instance.failure(&error.to_string(), &figures))?;
            let intact =
                read.kvs.first().is_some_and(|kv| kv.value == format!("{number:06}{value}").as_bytes());
            if !intact {
                return Err(instance.failure(&format!("acknowledged {key} is lost"), &figures));
            }
        }
        match instance.client().put(&format!("{PREFIX}again"), "value").await {
            Outcome::Ok(_) => {
                figures.add("full disk: after enlarging the disk", "all writes are present, a put succeeds")
            }
            Outcome::Refused(error) | Outcome::Unknown(error) => {
                return Err(
                    instance.failure(&format!("a put fails after the disk was enlarged: {error}"), &figures)
                );
            }
        }
        Ok(figures)
    }

    async fn damaged_log(&self, binary: &Binary) -> Result<Figures> {
        let (mut instance, written) = self.filled(binary).await?;
        // A server may release segments once their entries are flushed. Keep writing until several segments
        // exist, and kill the server at that moment.
        let value = random_text(1 << 20);
        let mut extra = 0;
        while control::wal_segments(&instance.member)?.len() < 3 && extra < 100 {
            instance.client().put(&format!("{PREFIX}extra"), &value).await.or_fail("fill")?;
            extra += 1;
        }
        control::kill(&mut instance.member);
        let mut figures = Figures::default();
        let segments = control::wal_segments(&instance.member)?;
        figures.add("damaged log: segments", segments.len());
        if segments.len() < 2 {
            return Err(instance.failure("no closed segment to damage; raise --written-mib", &figures));
        }
        let closed = &segments[segments.len() - 2];
        let at = fs::metadata(closed)?.len() / 2;
        flip(closed, at)?;
        figures.add("damaged log: flipped", format!("{} at {at}", name_of(closed)));
        let start = instance.restart().await?;
        describe(&mut figures, "damaged log: start", &start);
        match &start {
            Start::Failed { code, log }
                if *code != Some(0) && log.contains(&name_of(closed)) && log.contains("offset") => {}
            _ if !binary.cairn => {}
            // The backend already contains the effect of the corrupt entry, so the entry is not needed.
            Start::Healthy => {
                let reads = instance.read_damaged(&written).await?;
                if reads.wrong.is_some() || reads.failed.is_some() {
                    return Err(instance.failure("the start must fail, or all data must be intact", &figures));
                }
            }
            _ => {
                return Err(
                    instance.failure("the start must fail and name the segment and the offset", &figures)
                );
            }
        }
        Ok(figures)
    }

    async fn damaged_database(&self, binary: &Binary, what: &str, damage: Damage) -> Result<Figures> {
        let (mut instance, written) = self.filled(binary).await?;
        control::terminate(&mut instance.member).await?;
        let mut figures = Figures::default();
        let db = instance.member.data_dir.join("member/snap/db");
        let length = fs::metadata(&db)?.len();
        let at = damage(&db)?;
        figures.add(format!("{what}: at"), format!("{at} of {length}"));
        let start = instance.restart().await?;
        describe(&mut figures, &format!("{what}: start"), &start);
        match start {
            Start::Failed { .. } if binary.cairn => {
                return Err(instance.failure("the member must raise an alarm instead of exiting", &figures));
            }
            Start::Failed { .. } => {}
            Start::Alarmed { log } => {
                // A wrong magic number implies offset 0, and a truncated file has no offset to report.
                let located = ["offset", "truncated", "magic number"].iter().any(|word| log.contains(word));
                let named = log.contains("snap/db") && located;
                if binary.cairn && !named {
                    return Err(instance.failure("the failure must name the file and the offset", &figures));
                }
            }
            // Startup does not read the whole file. The read that reaches the corrupt bytes must fail
            // instead.
            Start::Healthy => match instance.read_damaged(&written).await? {
                Reads { wrong: Some(key), .. } => {
                    figures.add(format!("{what}: data after the start"), format!("DAMAGED: {key}"));
                    if binary.cairn {
                        return Err(instance.failure("damaged data is served", &figures));
                    }
                }
                Reads { failed: Some((key, log)), .. } => {
                    let reason = log.lines().rev().find(|line| line.contains("found damage"));
                    let reason = reason.unwrap_or("none");
                    figures.add(
                        format!("{what}: data after the start"),
                        format!("cannot read {key}: {}", reason.get(..400).unwrap_or(reason)),
                    );
                    let named =
                        ["table", "key", "offset", "snapshot"].iter().all(|word| reason.contains(word));
                    if binary.cairn && !named {
                        let what = "the failure must name the table, the key and the offset";
                        return Err(instance.failure(what, &figures));
                    }
                }
                Reads { .. } => figures.add(format!("{what}: data after the start"), "intact"),
            },
            Start::Undecided if binary.cairn => {
                return Err(instance.failure("the start neither fails nor succeeds", &figures));
            }
            Start::Undecided => {}
        }
        Ok(figures)
    }

    /// Starts a member, writes `--written-mib` to it, and returns the member and its current values.
    async fn filled(&self, binary: &Binary) -> Result<(Instance, Vec<Event>)> {
        let mut instance = Instance::new(binary)?;
        instance.start().await?;
        for number in 0..self.written_mib {
            let value = format!("{MARKER}{number:06}{}", random_text(1 << 20));
            instance.client().put(&format!("{PREFIX}{:06}", number % 20), &value).await.or_fail("fill")?;
        }
        let values = instance.values().await?;
        Ok((instance, values))
    }
}

/// The start of each value, so that a value can be located in the database file.
const MARKER: &str = "a-value-to-be-found";

/// Corrupts a database file and returns the offset of the corruption.
type Damage = fn(&Path) -> Result<u64>;

fn damage_value(db: &Path) -> Result<u64> {
    // Superseded values may never be read, so the newest one is corrupted.
    let bytes = fs::read(db)?;
    let starts = bytes
        .windows(MARKER.len() + 6)
        .zip(0_usize..)
        .filter(|(start, _)| start.starts_with(MARKER.as_bytes()));
    let newest = starts.max();
    let (_, at) = newest.ok_or_else(|| Error::new("the database file contains no value"))?;
    let at = at as u64 + 4;
    flip(db, at)?;
    Ok(at)
}

fn damage_header(db: &Path) -> Result<u64> {
    flip(db, 0)?;
    Ok(0)
}

fn truncate(db: &Path) -> Result<u64> {
    let file = File::options().write(true).open(db)?;
    let half = file.metadata()?.len() / 2;
    file.set_len(half)?;
    Ok(half)
}

fn flip(path: &Path, at: u64) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 0x10], at)?;
    Ok(file.sync_all()?)
}

fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn describe(figures: &mut Figures, what: &str, start: &Start) {
    let text = match start {
        Start::Failed { code, log } => {
            let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
            // The lines after the first error are a stack trace or shutdown messages.
            let reason = lines.iter().find(|line| {
                let line = line.to_lowercase();
                ["fatal", "panic", "\"error\"", "error:", " c | "].iter().any(|mark| line.contains(mark))
            });
            let reason = reason.or(lines.last()).copied().unwrap_or("nothing");
            format!("fails ({code:?}): {}", reason.get(..400).unwrap_or(reason))
        }
        Start::Healthy => "is healthy".to_owned(),
        Start::Alarmed { .. } => "raises the CORRUPT alarm".to_owned(),
        Start::Undecided => format!("neither exits nor becomes healthy within {START_TIMEOUT:?}"),
    };
    figures.add(what, text);
}

/// A single member in its own directory. The field order matters: the process is killed before the unmount.
struct Instance {
    member: Member,
    mount: Option<Mount>,
    root: TempDir,
}

impl Instance {
    fn new(binary: &Binary) -> Result<Self> {
        let root = TempDir::with_prefix("cairn-jepsen-")?;
        let member = Member::new(&binary.path, root.path(), "only", Ports::free());
        Ok(Self { member, mount: None, root })
    }

    async fn start(&mut self) -> Result<()> {
        control::spawn(&mut self.member)?;
        self.member.wait_healthy_async(TIMEOUT).await.map(drop)
    }

    async fn restart(&mut self) -> Result<Start> {
        control::spawn(&mut self.member)?;
        Ok(wait_for_start(&mut self.member).await)
    }

    fn client(&self) -> Client {
        Client::new(&self.member.client_url(), Duration::from_secs(10))
    }

    async fn values(&self) -> Result<Vec<Event>> {
        let response = self.client().range(prefix_range(PREFIX)).await.or_fail("read all values")?;
        Ok(response.kvs.iter().map(Event::from).collect())
    }

    /// Reads each key separately. If a read makes the member exit, the member is restarted for the remaining
    /// keys.
    async fn read_damaged(&mut self, written: &[Event]) -> Result<Reads> {
        let mut reads = Reads { wrong: None, failed: None };
        for event in written {
            match self.client().read(&event.key).await {
                Outcome::Ok(response) => {
                    let found: Vec<Event> = response.kvs.iter().map(Event::from).collect();
                    if found != std::slice::from_ref(event) {
                        reads.wrong = Some(event.key.clone());
                        return Ok(reads);
                    }
                }
                Outcome::Refused(error) | Outcome::Unknown(error) => {
                    // The member's log is complete only when the member has exited or restarted itself.
                    let exited = matches!(wait_for_start(&mut self.member).await, Start::Failed { .. });
                    let log = format!("{error}\n{}", self.member.log());
                    reads.failed.get_or_insert((event.key.clone(), log));
                    if exited && !matches!(self.restart().await?, Start::Healthy) {
                        return Ok(reads);
                    }
                }
            }
        }
        Ok(reads)
    }

    fn failure(&self, what: &str, figures: &Figures) -> Error {
        Error::new(what).with(figures.to_string()).with(self.member.log_tail())
    }
}

/// Waits until the member is healthy, reports the CORRUPT alarm or exits.
async fn wait_for_start(member: &mut Member) -> Start {
    let (deadline, url) = (Deadline::after(START_TIMEOUT), member.client_url());
    let health = http::Request::new("GET", &format!("{url}/health"));
    loop {
        if let Some(status) = member.process().exit_status() {
            return Start::Failed { code: status.code(), log: member.log() };
        }
        match http::send_async(&health, Duration::from_secs(1)).await {
            Ok(response) if response.status == 200 => return Start::Healthy,
            Ok(response) if response.text().contains("CORRUPT") => {
                return Start::Alarmed { log: member.log() };
            }
            _ if deadline.pause_async("the start").await.is_err() => return Start::Undecided,
            _ => {}
        }
    }
}

/// A small in-memory file system that is unmounted on drop.
struct Mount(PathBuf);

impl Mount {
    /// Mounts a tmpfs of `mib` MiB at `at`.
    fn tmpfs(at: &Path, mib: u64) -> Result<Self> {
        fs::create_dir_all(at)?;
        let size = format!("size={mib}m,mode=0700");
        let mounted = programs::output(
            programs::command("mount").args(["-t", "tmpfs", "-o", &size, "cairn-jepsen"]).arg(at),
        );
        mounted.map_err(|error| error.with("the full-disk check mounts a tmpfs, which requires root"))?;
        Ok(Self(at.to_owned()))
    }

    fn resize(&self, mib: u64) -> Result<()> {
        let size = format!("remount,size={mib}m");
        programs::output(programs::command("mount").args(["-o", &size]).arg(&self.0)).map(drop)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = programs::command("umount").arg("-l").arg(&self.0).status();
    }
}
