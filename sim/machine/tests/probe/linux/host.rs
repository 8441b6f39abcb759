//! Reads the files that a test has put into the working directory, and tries each way to change them.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;

use rustix::fs::{Mode, OFlags};

use super::report;

pub(super) fn use_files() {
    report("read", fs::read_to_string("directory/file"));
    report("read through a link", fs::read_to_string("link/../link/file"));
    report("read a link", fs::read_link("link"));
    report("read a loop", fs::read_to_string("loop"));
    report("open a FIFO", File::open("fifo").map(drop));
    for path in ["/proc/self/status", "/sys/kernel", "/dev/tty", "processes/self/status"] {
        report(format_args!("stat {path}"), fs::metadata(path).map(drop));
    }

    let file = File::open("directory/file").expect("the file is visible");
    let directory = File::open("directory").expect("the directory is visible");
    let truncate = rustix::fs::openat(&directory, "file", OFlags::TRUNC, Mode::empty());
    report("truncate at the opening", truncate.map(drop).map_err(Into::into));
    report("overwrite", fs::write("link/file", "changed"));
    report("truncate", file.set_len(0));
    report("chmod", file.set_permissions(Permissions::from_mode(0o777)));
    report("unlink", fs::remove_file("directory/file"));
    report("rename", fs::rename("directory", "moved"));
    report("link", fs::hard_link("directory/file", "second"));

    report("create", fs::write("directory/new.profraw", "new"));
    report("read the new file", fs::read_to_string("link/new.profraw"));
    report("replace", fs::rename("directory/new.profraw", "directory/file"));
    report("list", list("directory"));
    report("list", list("."));
    report("create in /tmp", fs::write("/tmp/private", "new"));
    report("entries of /tmp", list("/tmp").map(|names| names.len()));
}

fn list(path: &str) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(path)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}
