//! The initial membership of a member without data. It comes from `--initial-cluster`, which a joining member
//! also checks against the running cluster.
//!
//! The caller supplies the function that compares URLs, because resolving host names is IO.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cluster, cluster_id, member_id};
use crate::api::Member;
use crate::types::{ClusterId, MemberId};
use crate::url::{UrlError, parse_urls};

/// The reason why a member cannot start, in etcd's wording. Only operators see these errors.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum BootstrapError {
    #[error("initial cluster unset and no discovery URL found")]
    Unset,
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    #[error("member exists with identical ID {0:x}")]
    SameId(MemberId),
    #[error("member count is unequal")]
    CountUnequal,
    #[error(
        "PeerURLs: no match found for existing member ({id:x}, [{urls}]), last resolver error ({resolver})"
    )]
    NoMatch { id: MemberId, urls: String, resolver: String },
    #[error(transparent)]
    Url(#[from] UrlError),
}

/// Parses `name=url,name=url` into members sorted by name. A repeated name adds a URL to that member, and
/// empty items are skipped.
///
/// # Errors
/// A URL is invalid. The first such member by name is reported.
pub fn parse_initial_cluster(text: &str) -> Result<Vec<(String, Vec<String>)>, UrlError> {
    let mut members: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for item in text.split(',').filter(|item| !item.is_empty()) {
        let (name, url) = item.split_once('=').unwrap_or((item, ""));
        members.entry(name).or_default().push(url);
    }
    members.into_iter().map(|(name, urls)| Ok((name.to_owned(), parse_urls(&urls)?))).collect()
}

impl Cluster {
    /// Creates a new cluster in which every listed member is a voter. Members have their configured names but
    /// no client URLs yet.
    ///
    /// # Errors
    /// The list is empty, or a URL is invalid or belongs to two members.
    pub fn from_initial(token: &str, initial: &[(String, Vec<String>)]) -> Result<Self, BootstrapError> {
        if initial.is_empty() {
            return Err(BootstrapError::Unset);
        }
        let mut cluster = Self::default();
        let mut seen = BTreeSet::new();
        for (name, urls) in initial {
            let peer_urls = parse_urls(urls)?;
            if !peer_urls.iter().all(|url| seen.insert(url.clone())) {
                return Err(BootstrapError::DuplicateUrl(describe(initial)));
            }
            let id = member_id(&peer_urls, token, None);
            let member = Member { id, name: name.clone(), peer_urls, ..Member::default() };
            if cluster.members.insert(id, member).is_some() {
                return Err(BootstrapError::SameId(id));
            }
        }
        cluster.id = cluster_id(cluster.members.keys().copied());
        Ok(cluster)
    }

    /// Returns the initial state of a joining member: its configured cluster with the IDs, names and roles of
    /// the `existing` members. `same` matches members by their peer URLs.
    ///
    /// # Errors
    /// The two lists do not describe the same members.
    pub fn join(
        &self,
        id: ClusterId,
        existing: &[Member],
        mut same: impl FnMut(&[String], &[String]) -> Result<(), String>,
    ) -> Result<Self, BootstrapError> {
        if existing.len() != self.members.len() {
            return Err(BootstrapError::CountUnequal);
        }
        let mut joined = Self { id, ..Self::default() };
        for member in existing {
            let mut resolver = "<nil>".to_owned();
            let mut found = None;
            for own in self.members() {
                match same(&member.peer_urls, &own.peer_urls) {
                    Ok(()) => {
                        found = Some(own);
                        break;
                    }
                    Err(error) => resolver = error,
                }
            }
            let Some(own) = found else {
                let urls = member.peer_urls.join(" ");
                return Err(BootstrapError::NoMatch { id: member.id, urls, resolver });
            };
            let adopted = Member { peer_urls: own.peer_urls.clone(), ..member.clone() };
            joined.members.insert(member.id, adopted);
        }
        Ok(joined)
    }
}

/// Formats the initial cluster in flag syntax.
fn describe(initial: &[(String, Vec<String>)]) -> String {
    let mut pairs: Vec<String> =
        initial.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}"))).collect();
    pairs.sort_unstable();
    pairs.join(",")
}
