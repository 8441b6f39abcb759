//! Makes jemalloc the allocator of a program that says `use cairn_allocator as _;`, and holds its settings.
//!
//! jemalloc reads its settings before `main`, from a symbol that the program exports. They are in the program
//! and not in a variable of the build, so that `cargo install` makes the same server as a checkout does. The
//! variable `_RJEM_MALLOC_CONF` of a running program still overrides them. This is the only package that may
//! use `unsafe`, and only for that symbol.

/// glibc's allocator keeps what one large answer took; this one gives back what nobody uses.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Unused pages go back to the system after two seconds, by a thread of jemalloc's own. It is a C string.
#[allow(unsafe_code, reason = "jemalloc looks for a symbol of this name")]
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static SETTINGS: &[u8; 70] = b"background_thread:true,narenas:4,dirty_decay_ms:2000,muzzy_decay_ms:0\0";
