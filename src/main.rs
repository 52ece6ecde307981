//! The `flockmq` program: everything is in the library, `cli` reads the command line.

/// jemalloc returns freed memory to the system after a connection storm, unlike the system allocator. Debug
/// builds keep the system allocator, which memory debugging tools understand.
#[cfg(all(feature = "jemalloc", not(debug_assertions)))]
mod allocator {
    use tikv_jemalloc_ctl::{Access, AsName, Mib, arenas};

    #[global_allocator]
    static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

    /// With less memory than this, freed memory is returned at once.
    const AMPLE_MEMORY_BYTES: u64 = 1 << 30;

    /// jemalloc keeps freed pages for ten seconds. A few large messages leave about 60 MiB of them, which is enough to
    /// get a small container killed.
    pub(super) fn adapt_to_memory_limit() -> tikv_jemalloc_ctl::Result<()> {
        if flockmq_runtime::memory::limit().is_none_or(|limit| AMPLE_MEMORY_BYTES <= limit) {
            return Ok(());
        }
        b"arenas.dirty_decay_ms\0".name().write(0_isize)?;
        let mut decay: Mib<[usize; 3]> = b"arena.0.dirty_decay_ms\0".name().mib()?;
        for arena in 0..arenas::narenas::read()? {
            decay[1] = arena as usize;
            // This fails for an arena that does not exist yet, which will get the default above.
            let _ = decay.write(0_isize);
        }
        Ok(())
    }
}

fn main() -> std::process::ExitCode {
    #[cfg(all(feature = "jemalloc", not(debug_assertions)))]
    if let Err(error) = allocator::adapt_to_memory_limit() {
        eprintln!("warning: the allocator keeps freed memory for some seconds: {error}");
    }
    flockmq::cli::run()
}
