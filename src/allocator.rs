//! The memory allocator of both programs.
//!
//! Invariant: benchmarks allocate as the server does.

/// Arrow buffers and the pages of embedded stores are often allocated on one thread and freed on another. glibc's arenas
/// return such memory late, and mimalloc needed a third more in a bulk load.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Free memory goes back to the system soon. jemalloc reads this symbol as a C string.
#[cfg(feature = "jemalloc")]
#[unsafe(export_name = "_rjem_malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 19] = b"dirty_decay_ms:250\0";

/// The allocator uses a part of each page. With pages of 2 MiB the process took twice the memory, and was no faster.
pub fn use_small_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
