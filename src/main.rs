//! The `flockmq` program: everything is in the library, `cli` reads the command line.

/// jemalloc returns freed memory to the system after a connection storm, unlike the system allocator. Debug
/// builds keep the system allocator, which memory debugging tools understand.
#[cfg(all(feature = "jemalloc", not(debug_assertions), not(target_env = "msvc")))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    flockmq::cli::run()
}
