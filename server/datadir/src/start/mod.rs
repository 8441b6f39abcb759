//! Collects the evidence for [`cairn_core::start::decide`] from a data directory, and puts its refusals into words. The
//! server, `--dry-run`, `cairnctl verify` and `cairnctl pod start` all begin here.
//!
//! Invariant: collecting writes nothing. [`records`] and [`unused`] have the writes.

#[cfg(test)]
mod tests;
mod without_log;

use cairn_core::error::Fatal;
use cairn_core::start::{Evidence, Files, Health, Peers, Plan, Refusal, Refused, Registry, decide};
use cairn_core::wal::END_FILE;

use crate::data_dir::DataDir;
use crate::read_only::read_log;
use crate::records::{self, has_log};
use crate::shadow::Marker;
use crate::unused;

/// The evidence about one start, with the words for its refusal.
#[derive(Clone, Debug)]
pub struct Findings {
    dir: DataDir,
    evidence: Evidence,
    /// Describes the evidence that was added last.
    detail: String,
    /// Describes the evidence of the stored refusal.
    stored_detail: String,
}

impl Findings {
    /// Looks at the files. Only a forced start without a log reads the whole database, and only a stored refusal
    /// has the log read.
    ///
    /// # Errors
    /// A file cannot be inspected.
    pub fn collect(dir: &DataDir, is_forced: bool) -> Result<Self, Fatal> {
        let (files, detail) = if dir.is_unfinished() {
            (Files::Unfinished, String::new())
        } else if unused::awaits_data(dir) {
            (Files::Empty, String::new())
        } else if has_log(dir)? {
            let directory = records::identity(dir)?.directory;
            (Files::Log { directory, health: Health::Unexamined }, String::new())
        } else {
            without_log::inspect(dir, is_forced)?
        };
        let (record, stored_detail) = records::refusal(dir)?.unzip();
        let is_in_transition = Marker::read(dir)?.is_in_transition();
        let reaches = |index| read_log(dir).is_ok_and(|log| log.last().index >= index);
        let has_regained = record.and_then(|record| record.lacked).is_some_and(reaches);
        let evidence = Evidence { record, has_regained, is_forced, is_in_transition, ..Evidence::of(files) };
        Ok(Self { dir: dir.clone(), evidence, detail, stored_detail: stored_detail.unwrap_or_default() })
    }

    /// Returns the directory.
    pub fn dir(&self) -> &DataDir {
        &self.dir
    }

    /// Returns the evidence.
    pub fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    /// Returns the stored refusal, if it concerns the log that is in place.
    pub fn standing_refusal(&self) -> Option<Refused> {
        let waiting = || self.evidence.record.filter(|_| unused::awaits_data(&self.dir));
        self.evidence
            .standing_record()
            .or_else(waiting)
            .map(|record| record.refusal.because(&self.stored_detail))
    }

    /// Returns the findings after a takeover has moved the files of an etcd that never ran.
    #[must_use]
    pub fn without_files(&self) -> Self {
        self.with(Evidence { files: Files::Empty, ..self.evidence }, String::new())
    }

    /// Adds what the peers know.
    #[must_use]
    pub fn with_peers(&self, peers: Peers, detail: String) -> Self {
        self.with(Evidence { peers, ..self.evidence }, detail)
    }

    /// Adds what a record outside the members says.
    #[must_use]
    pub fn with_registry(&self, registry: Registry, detail: String) -> Self {
        self.with(Evidence { registry, ..self.evidence }, detail)
    }

    /// Adds the result of opening the files.
    #[must_use]
    pub fn with_health(&self, health: Health, detail: String) -> Self {
        self.with(self.evidence.with_health(health), detail)
    }

    /// Decides the next step.
    ///
    /// # Errors
    /// The member must not start.
    pub fn decide(&self) -> Result<Plan, Refused> {
        decide(&self.evidence).map_err(|refusal| refusal.because(self.describe(refusal)))
    }

    fn with(&self, evidence: Evidence, detail: String) -> Self {
        Self { evidence, detail, ..self.clone() }
    }

    fn describe(&self, refusal: Refusal) -> String {
        if refusal.stored_name().is_some()
            && decide(&Evidence { record: None, ..self.evidence }) != Err(refusal)
        {
            return format!("an earlier start was refused: {}", self.stored_detail);
        }
        let Self { dir, detail, .. } = self;
        let log = dir.wal().display();
        let database = dir.backend();
        let database = database.display();
        match refusal {
            Refusal::UnfinishedRestore => dir.unfinished().detail,
            Refusal::MissingLog if self.evidence.files == Files::EndRecord => format!(
                "there is no log in {log}, and no readable data in {database}, but {END_FILE} shows that a log has existed"
            ),
            Refusal::MissingLog => {
                format!("there is no log in {log}, but {database} holds a member's data ({detail})")
            }
            Refusal::Remains => {
                let obstacle = match self.evidence.files {
                    Files::Log { health: Health::Unexamined, .. } => {
                        format!("the log in {log} and {database}")
                    }
                    Files::Log { health: Health::DamagedEntries, .. } => format!("the damaged log in {log}"),
                    _ => format!("the unusable database {database}"),
                };
                format!("{}; the member {} beside {obstacle}", self.stored_detail, refusal.symptom())
            }
            Refusal::ForcedWithoutDatabase => {
                format!(
                    "cannot open backend {database}: {detail}; --force-new-cluster needs an intact database"
                )
            }
            Refusal::InTransition if self.evidence.is_forced => {
                "--force-new-cluster does not work before \"cairnctl convert finish\"".to_owned()
            }
            Refusal::InTransition => {
                "the files are damaged, and cannot be repaired before \"cairnctl convert finish\"".to_owned()
            }
            _ => detail.clone(),
        }
    }
}
