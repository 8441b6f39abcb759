//! Makes jemalloc the global allocator of any binary that has `use cairn_allocator as _;`, and configures it.
//!
//! jemalloc reads [`SETTINGS`] from an exported symbol before `main`. The settings are compiled in instead of
//! coming from a build variable, so that `cargo install` produces the same server as a checkout. The
//! environment variable `_RJEM_MALLOC_CONF` still overrides them at run time.
//!
//! This package uses `unsafe` only to export that symbol.
//!
//! The system's allocator keeps the memory of large responses and is slower, and mimalloc uses more memory.

/// jemalloc returns unused memory to the system, whereas glibc's allocator keeps the memory of a large
/// response.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Unused pages return to the system after two seconds. jemalloc's background thread works only on Linux with
/// glibc; elsewhere the allocating threads return the pages.
///
/// There is one arena, because each arena would keep the pages of its own last large response for that time. The
/// threads share four locks for each small size, as they would with four arenas.
const TEXT: &[u8] = if cfg!(all(target_os = "linux", target_env = "gnu")) {
    b"background_thread:true,narenas:1,bin_shards:1-262144:4,dirty_decay_ms:2000,muzzy_decay_ms:0\0"
} else {
    b"narenas:1,bin_shards:1-262144:4,dirty_decay_ms:2000,muzzy_decay_ms:0\0"
};

/// jemalloc's settings as a C string. A reference to an array has the layout of a C pointer.
#[allow(unsafe_code, reason = "jemalloc looks for a symbol of this name")]
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static SETTINGS: &[u8; TEXT.len()] = TEXT.first_chunk().expect("the lengths are equal");
