# Sourced by the scripts that compile or run programs for a platform. ARCH is amd64 or arm64, as in Go and Debian.
repository=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../..")
# With a directory of their own, the static builds can use another compiler than the ordinary builds.
static=$(realpath -m "${CARGO_TARGET_DIR:-$repository/target}/static")

fail() { echo "$*" >&2; exit 1; }

# Usage: machine ARCH. Prints the name that the kernel, the compilers and QEMU use.
machine() {
    case $1 in
    amd64) echo x86_64 ;;
    arm64) echo aarch64 ;;
    *) fail "unknown architecture \"$1\": use amd64 or arm64" ;;
    esac
}

is_native() { [ "$(machine "$1")" = "$(uname -m)" ]; }

# Usage: emulator ARCH. Prints nothing for this machine's architecture.
emulator() { is_native "$1" || echo "qemu-$(machine "$1")"; }

# Usage: tool ARCH NAME. Prints the name of gcc or of one of the binutils.
tool() { if is_native "$1"; then echo "$2"; else echo "$(machine "$1")-linux-gnu-$2"; fi; }

# Usage: built ARCH. Prints the directory in which `cargo_static` creates `release` and `debug`.
built() { echo "$static/$(machine "$1")-unknown-linux-gnu"; }

# Usage: require_toolchain ARCH
# Debian's rustc-web with libstd-rust-web-dev:arm64 can replace rustup's compiler; RUSTC selects it. Debian 12's cross
# package of glibc lacks the security updates of its native package.
require_toolchain() {
    local target program
    target=$(machine "$1")-unknown-linux-gnu
    for program in $(tool "$1" gcc) $(emulator "$1"); do
        command -v "$program" >/dev/null || fail "$1 needs $program: see docs/installation.md"
    done
    [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$target")" ] ||
        fail "$1 needs Rust's library for $target: see docs/installation.md"
    # An older glibc loads the host's modules even for /etc/hosts and DNS.
    printf '#include <features.h>\n#if !__GLIBC_PREREQ(2, 34)\n#error a static build needs glibc 2.34 or later\n#endif\n' |
        "$(tool "$1" gcc)" -E - >/dev/null
}

llvm_release() { sed -n 's/.*LLVM version:\? \([0-9]*\).*/\1/p'; }

# Prints the name of llvm-profdata: the one in LLVM_PROFDATA, rustup's or Debian's.
profdata() {
    local program
    program=$("${RUSTC:-rustc}" --print target-libdir)/../bin/llvm-profdata
    [ -x "$program" ] || program=llvm-profdata-$("${RUSTC:-rustc}" -vV | llvm_release)
    echo "${LLVM_PROFDATA:-$program}"
}

require_training_tools() {
    local program
    for program in "$(profdata)" etcdctl openssl; do
        command -v "$program" >/dev/null || fail "the server's training needs $program: see docs/installation.md"
    done
    [ "$("$(profdata)" --version | llvm_release)" = "$("${RUSTC:-rustc}" -vV | llvm_release)" ] ||
        fail "$(profdata) is not of the LLVM release that rustc -vV prints"
}

# Usage: cargo_static ARCH COMMAND [ARGUMENT...]. Runs cargo with static linking.
cargo_static() (
    target=$(machine "$1")-unknown-linux-gnu
    linker=$(tool "$1" gcc)
    options=(--locked --target "$target" --target-dir "$static")
    [ "$1" != arm64 ] || linker=$repository/server/packaging/link-arm64
    [ "$linker" = gcc ] || options+=(--config "target.$target.linker='$linker'")
    is_native "$1" || options+=(--config "target.$target.runner='$(emulator "$1")'")
    # Cargo finds .cargo/config.toml, which sets the page size for arm64, only from inside the checkout.
    cd "$repository"
    # The variable replaces that file's flags.
    RUSTFLAGS="-C target-feature=+crt-static ${RUSTFLAGS:-}" cargo "$2" "${options[@]}" "${@:3}"
)

# Usage: compile_release ARCH
compile_release() {
    local server=
    # The training runs the server, and its profile fits only that architecture.
    if is_native "$1" && [ "${CAIRN_TRAINING:-on}" != off ] && (require_training_tools); then
        server=$("$repository/server/packaging/build-server")
    else
        echo "warning: the server for $1 gets no training, and will use more CPU time" >&2
    fi
    cargo_static "$1" build --release -p cairn
    # `install` replaces the file, which is a hard link to cargo's own copy.
    [ -z "$server" ] || install "$server" "$(built "$1")/release/cairn"
    [ "$1" != amd64 ] || compile_lab
}

# Compiles cairn-lab, and copies it next to the static programs for amd64. It has a build of its own, so that neither its flag
# nor its dependencies' features reach the server. It cannot be static, because madsim finds the C library with dlsym.
compile_lab() (
    target=x86_64-unknown-linux-gnu
    options=(--locked --release --target "$target" --target-dir "$static/lab")
    is_native amd64 || options+=(--config "target.$target.linker='$(tool amd64 gcc)'")
    cd "$repository"
    RUSTFLAGS="--cfg madsim ${RUSTFLAGS:-}" cargo build "${options[@]}" -p cairn-lab
    cp "$static/lab/$target/release/cairn-lab" "$(built amd64)/release"
)
