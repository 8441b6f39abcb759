# Sourced by the build scripts. It sets these variables:
#   repository, binaries   the checkout, and the directory with the built programs
#   version, commit        Cairn's release, as the server reports it
#   etcd_version, arch     the etcd release that the server implements, and Go's name of its architecture
#   work                   a temporary directory
umask 022
export LC_ALL=C
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
binaries=$(realpath -m "${CAIRN_BINARIES:-${CARGO_TARGET_DIR:-$repository/target}/release}")

# Usage: require PROGRAM...
require() {
    local program
    for program; do
        [ -x "$binaries/$program" ] && continue
        echo "$binaries/$program is missing: run \`cargo build --release -p cairn-server -p cairn-ctl\`" >&2
        exit 1
    done
}

# Usage: reported LABEL. Prints one value of the server's --version.
reported() {
    "$binaries/cairn" --version | sed -n "s|^$1||p" | grep . && return
    echo "$binaries/cairn --version has no line \"$1\"" >&2
    return 1
}

# Usage: pack DIRECTORY NAME. Prints a tar archive that depends only on the files' names, modes and contents.
pack() { tar --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$1" -cf - "$2"; }

require cairn
version=$(reported 'Cairn Version: ')
commit=$(reported 'Git SHA: ')
etcd_version=$(reported 'etcd Version: ')
arch=$(reported 'Go OS/Arch: linux/')

# Every packaged file has the time of the commit, so that the same binaries give the same bytes.
: "${SOURCE_DATE_EPOCH:=$(git -C "$repository" log -1 --format=%ct "$commit" -- 2>/dev/null || stat -c %Y "$binaries/cairn")}"
export SOURCE_DATE_EPOCH

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
