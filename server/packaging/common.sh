# Sourced by the build scripts. It sets these variables:
#   repository    the checkout
#   directories   the directories with the built programs, from CAIRN_BINARIES
#   work          a temporary directory
umask 022
shopt -s inherit_errexit
export LC_ALL=C
. "$(dirname "${BASH_SOURCE[0]}")/platforms.sh"
IFS=: read -ra directories <<<"${CAIRN_BINARIES:-${CARGO_TARGET_DIR:-$repository/target}/release}"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Usage: inspect DIRECTORY. Selects the programs that the functions below use, and sets these variables:
#   binaries, arch    their directory and their architecture
#   version, commit   Cairn's release, as the server reports it
#   etcd_version      the etcd release that the server implements
#   EMULATOR          the program that runs them, if they need one
inspect() {
    [ $# = 1 ] || fail "$(basename "$0") takes one directory in CAIRN_BINARIES"
    binaries=$(realpath -m "$1")
    require cairn
    case $(readelf -h "$binaries/cairn") in
    *X86-64*) arch=amd64 ;;
    *AArch64*) arch=arm64 ;;
    *) fail "$binaries/cairn is not a program for amd64 or arm64" ;;
    esac
    EMULATOR=$(emulator $arch)
    version=$(reported 'Cairn Version: ')
    commit=$(reported 'Git SHA: ')
    etcd_version=$(reported 'etcd Version: ')
    # Every packaged file has the time of the commit, so that the same binaries give the same bytes.
    : "${SOURCE_DATE_EPOCH:=$(git -C "$repository" log -1 --format=%ct "$commit" -- 2>/dev/null || stat -c %Y "$binaries/cairn")}"
    export EMULATOR SOURCE_DATE_EPOCH
}

# Usage: require PROGRAM
require() { [ -x "$binaries/$1" ] || fail "$binaries/$1 is missing: set CAIRN_BINARIES, or run build-release instead"; }

# Usage: reported LABEL. Prints one value of the server's --version.
reported() {
    $EMULATOR "$binaries/cairn" --version | sed -n "s|^$1||p" | grep . || fail "$binaries/cairn --version has no line \"$1\""
}

# The programs of a plain `cargo build` need shared libraries.
is_dynamic() { [[ $(readelf -d "$binaries/cairn") = *NEEDED* ]]; }

# The simulator exists only for amd64. A plain `cargo build --release` leaves it out.
has_lab() { [ $arch = amd64 ] && [ -x "$binaries/cairn-lab" ]; }

# Usage: install_program PROGRAM FILE. The server keeps its symbols, which name the functions in its profiles.
install_program() {
    require "$1"
    install -D -m 0755 "$binaries/$1" "$2"
    local unwanted=all
    [ "$1" != cairn ] || unwanted=debug
    "$(tool $arch strip)" --strip-$unwanted "$2"
}

# Usage: install_notices DIRECTORY. build-release writes the notices when it compiles the programs.
install_notices() { [ ! -e "$binaries/NOTICES" ] || install -D -m 0644 -t "$1" "$binaries/NOTICES"; }

# Usage: pack DIRECTORY NAME. Prints a tar archive that depends only on the files' names, modes and contents.
pack() { tar --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -C "$1" -cf - "$2"; }
