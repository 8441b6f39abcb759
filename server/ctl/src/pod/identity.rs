//! A pod's name and URLs, from which those of the other pods follow.

use cairn_core::api::Member;

use crate::error::{CtlError, Outcome};

/// The pod `SET-ORDINAL`. The host of each URL begins with that name.
pub(super) struct Identity {
    pub(super) name: String,
    pub(super) set: String,
    pub(super) ordinal: u32,
    pub(super) peer_url: String,
    /// The rest of the host in the peer URL, after the pod's name.
    domain: String,
    client_scheme: String,
    client_port: String,
}

impl Identity {
    pub(super) fn new(name: &str, peer_url: &str, client_urls: &str) -> Outcome<Self> {
        let parts = name.rsplit_once('-').and_then(|(set, ordinal)| Some((set, ordinal.parse().ok()?)));
        let (set, ordinal) = parts
            .ok_or_else(|| CtlError::args(format!("{name:?} is not the name of a StatefulSet's pod")))?;
        let client_url = client_urls.split(',').next().unwrap_or_default();
        let (_, domain, _) = split(peer_url, name)?;
        let (client_scheme, _, client_port) = split(client_url, name)?;
        Ok(Self {
            name: name.into(),
            set: set.into(),
            ordinal,
            peer_url: peer_url.into(),
            domain: domain.into(),
            client_scheme: client_scheme.into(),
            client_port: client_port.into(),
        })
    }

    /// Returns the URL of a pod's client port under the name that its peers use. That name resolves in every pod, and
    /// never changes, whereas a certificate may lack the name that is advertised to clients.
    pub(super) fn client_url_of(&self, ordinal: u32) -> String {
        self.client_url_at(&format!("{}-{ordinal}.{}", self.set, self.domain))
    }

    pub(super) fn client_url_at(&self, host: &str) -> String {
        format!("{}://{host}:{}", self.client_scheme, self.client_port)
    }

    /// Returns the ordinals of the other pods.
    pub(super) fn others(&self, replicas: u32) -> impl Iterator<Item = u32> + use<> {
        let own = self.ordinal;
        (0..replicas).filter(move |ordinal| *ordinal != own)
    }

    /// Returns the ordinal of a member's pod, or `None` for a member outside the StatefulSet.
    pub(super) fn ordinal_of(&self, member: &Member) -> Option<u32> {
        let (_, domain) = self.peer_url.split_once(&format!("://{}", self.name))?;
        member.peer_urls.iter().find_map(|url| {
            url.split_once(&format!("://{}-", self.set))?.1.strip_suffix(domain)?.parse().ok()
        })
    }
}

/// Returns the scheme, the domain and the port of `SCHEME://NAME.DOMAIN:PORT`.
fn split<'a>(url: &'a str, name: &str) -> Outcome<(&'a str, &'a str, &'a str)> {
    let parts = url.split_once(&format!("://{name}.")).filter(|_| !url.contains(','));
    parts
        .and_then(|(scheme, rest)| rest.rsplit_once(':').map(|(domain, port)| (scheme, domain, port)))
        .ok_or_else(|| CtlError::args(format!("{url:?} must be one URL whose host begins with \"{name}.\"")))
}

/// Returns a variable that must be set.
pub(super) fn variable(name: &str) -> Outcome<String> {
    let value = std::env::var(name).ok().filter(|value| !value.is_empty());
    value.ok_or_else(|| {
        CtlError::args(format!("{name} is not set; this command runs in a pod of Cairn's StatefulSet"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pods_of_the_same_set_have_an_ordinal() {
        let pod = Identity::new("a-1-2", "http://a-1-2.s:1", "https://a-1-2.s.n.svc:2,http://s:2").unwrap();
        assert_eq!((pod.ordinal, pod.client_url_of(10).as_str()), (2, "https://a-1-10.s:2"));
        let of = |url: &str| pod.ordinal_of(&Member { peer_urls: vec![url.into()], ..Member::default() });
        assert_eq!(of("http://a-1-10.s:1"), Some(10));
        assert_eq!(["http://a-1.s:1", "http://a-1-3.t:1", "http://ba-1-3.s:1"].map(of), [None; 3]);
        assert!(Identity::new("a", "http://a.s:1", "http://a.s:2").is_err());
        assert!(Identity::new("a-1", "http://10.0.0.1:1", "http://a-1.s:2").is_err());
    }
}
