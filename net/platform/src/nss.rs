//! Keeps a statically linked program from loading the host's name service modules.
//!
//! glibc 2.34 and later contain the sources `files` and `dns`. For any other source in `/etc/nsswitch.conf`, such as
//! `myhostname`, even a static glibc loads a module and with it the host's own C library, which can crash the program.
//!
//! glibc also returns only a name's first line in `/etc/hosts`, unless the host has `multi on` in `/etc/host.conf`. A
//! static program also runs on hosts without that file, and must try all addresses there too.

use std::ffi::CStr;

/// Restricts a static program's host lookups to `/etc/hosts` and DNS, like those of Go's resolver in etcd. Call this
/// at the start of `main`, before any thread starts. A dynamically linked program keeps the host's sources and settings.
pub fn use_builtin_sources() {
    if cfg!(target_feature = "crt-static") {
        let settings = std::fs::read("/etc/nsswitch.conf").unwrap_or_default();
        configure(builtin_sources(&String::from_utf8_lossy(&settings)));
    }
}

/// Returns the built-in sources in the order of the `hosts` line. DNS replaces the modules if the line does not name it.
fn builtin_sources(settings: &str) -> &'static CStr {
    let mut lines = settings.lines().filter_map(|line| line.split('#').next()?.split_once(':'));
    let hosts = lines.rfind(|(database, _)| database.trim() == "hosts").map_or("", |(_, sources)| sources);
    // Brackets enclose actions.
    let sources: Vec<&str> = hosts.split(['[', ']']).step_by(2).flat_map(str::split_whitespace).collect();
    let position = |name| sources.iter().position(|source| *source == name);
    match (position("files"), position("dns")) {
        (Some(_), None) if sources.len() == 1 => c"files",
        (None, Some(_)) if sources.len() == 1 => c"dns",
        (Some(files), Some(dns)) if dns < files => c"dns files",
        _ => c"files dns",
    }
}

#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "no crate wraps these functions of <nss.h> and <resolv.h>")]
fn configure(sources: &'static CStr) {
    use std::ffi::{c_char, c_int};

    /// Overrides `multi` in `/etc/host.conf`.
    const MULTI: &str = "RESOLV_MULTI";

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        fn __res_init() -> c_int;
    }
    // SAFETY: no other thread uses the environment yet. Both arguments are static C strings, which glibc only reads.
    let status = unsafe {
        if std::env::var_os(MULTI).is_none() {
            // glibc reads the variable once, when it sets up the resolver. Child processes must not inherit it.
            std::env::set_var(MULTI, "on");
            __res_init();
            std::env::remove_var(MULTI);
        }
        __nss_configure_lookup(c"hosts".as_ptr(), sources.as_ptr())
    };
    assert_eq!(status, 0, "glibc refuses the sources {sources:?}");
}

/// Other C libraries have no modules.
#[cfg(not(target_env = "gnu"))]
fn configure(_: &CStr) {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modules_are_dropped_and_the_order_is_kept() {
        for (settings, expected) in [
            ("", c"files dns"),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns myhostname", c"files dns"),
            ("hosts: mymachines resolve [!UNAVAIL=return] files", c"files dns"),
            ("hosts: resolve dns", c"files dns"),
            ("passwd: files\n hosts:\tdns[ NOTFOUND=continue ]files\n#hosts: files", c"dns files"),
            ("hosts: files [NOTFOUND=return] # dns", c"files"),
            ("hosts: dns\nnetworks: files", c"dns"),
        ] {
            assert_eq!(builtin_sources(settings), expected, "{settings}");
        }
    }
}
