//! `/api/v1/archives`: has this node write a backup or the doctor's bundle, for a caller without the program.
//!
//! The node runs the code of the commands against its own router. The file loses its name once it is complete, and is
//! fetched in pieces, because a connection has a time limit.

use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use axum::response::{IntoResponse, Response};
use flockmq_api::archives::{Archive, ArchiveKind, BeginArchive, GetArchive, GetArchivePiece};
use flockmq_api::{ApiError, ErrorCode};
use futures_util::future::BoxFuture;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::state::State;
use crate::state::archives::{Archiver, KeptArchive, LocalApi};

/// Most bytes of an archive's contents, before compression.
const CONTENT_BYTES_MAX: u64 = 1 << 30;
/// An archive takes at most this fraction of the free disk or, without a data directory, of the memory.
const ROOM_DIVISOR: u64 = 8;
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// Time for which a complete archive is kept.
const KEPT_FOR: Duration = Duration::from_secs(1_800);

pub(super) fn register(routes: &mut Routes) {
    routes.add(begin);
    routes.add(get_progress);
    routes.add_custom(get_piece);
}

async fn begin(context: Context, request: BeginArchive) -> Result<Archive, ApiError> {
    let lacking = || {
        ApiError::new(
            ErrorCode::NotEnabled,
            "this node cannot write archives: use `flockmq backup` or `flockmq doctor`",
        )
    };
    let archiver = context.archives.archiver.ok_or_else(lacking)?;
    let progress = Archive { id: format!("{:032x}", rand::random::<u128>()), ..Archive::default() };
    let archive = KeptArchive { progress: progress.clone(), ..KeptArchive::default() };
    let mut latest = context.archives.latest.lock();
    if latest
        .as_ref()
        .is_some_and(|earlier| earlier.progress.bytes.is_none() && earlier.progress.error.is_none())
    {
        return Err(ApiError::conflict("another archive is being written: try again when it is complete"));
    }
    if let Some(earlier) = latest.replace(archive.clone()) {
        earlier.replaced.cancel();
    }
    drop(latest);
    context.tasks.spawn("archive", write_and_keep(context.clone(), archiver, request.body.kind, archive));
    Ok(progress)
}

async fn get_progress(context: Context, request: GetArchive) -> Result<Archive, ApiError> {
    Ok(find(&context, &request.id)?.progress)
}

async fn get_piece(context: Context, request: GetArchivePiece) -> Result<Response, ApiError> {
    let archive = find(&context, &request.id)?;
    let Some((file, size)) = archive.file.zip(archive.progress.bytes) else {
        return Err(ApiError::conflict("the archive is not complete"));
    };
    let offset = request.offset.unwrap_or_default();
    let read = context.readers.read(move || {
        let mut bytes = vec![0; size.saturating_sub(offset).min(PIECE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    });
    let bytes =
        read.await?.map_err(|error| ApiError::conflict(format!("cannot read the archive: {error}")))?;
    Ok(bytes.into_response())
}

fn find(state: &State, id: &str) -> Result<KeptArchive, ApiError> {
    let found = state.archives.latest.lock().clone().filter(|archive| archive.progress.id == id);
    let error = "there is no such archive: it has expired, was replaced, or is on another node";
    found.ok_or_else(|| ApiError::new(ErrorCode::NotFound, error))
}

async fn write_and_keep(context: Context, archiver: Archiver, kind: ArchiveKind, mut archive: KeptArchive) {
    let writer = context.clone();
    let written = context.tasks.compute("archive", move || write(&writer, archiver, kind)).await;
    match written.unwrap_or_else(|| Err("the node has failed".to_owned())) {
        Ok((file, bytes, warnings)) => {
            archive.file = Some(Arc::new(file));
            archive.progress.bytes = Some(bytes);
            archive.progress.warnings = warnings;
        }
        Err(error) => archive.progress.error = Some(error),
    }
    let id = archive.progress.id.clone();
    let replaced = archive.replaced.clone();
    *context.archives.latest.lock() = Some(archive);
    context.tasks.stopping().run_until_cancelled(tokio::time::timeout(KEPT_FOR, replaced.cancelled())).await;
    context.archives.latest.lock().take_if(|latest| latest.progress.id == id);
}

/// Returns the open file, its size and its warnings.
fn write(
    context: &Context,
    archiver: Archiver,
    kind: ArchiveKind,
) -> Result<(File, u64, Vec<String>), String> {
    let vitals = context.examiner.as_ref().map(|it| it.vitals()).unwrap_or_default();
    let folder = match &vitals.data_dir {
        Some(data_dir) => data_dir.join("archive.tmp"),
        None => std::env::temp_dir().join(format!("flockmq-archive-{:016x}", rand::random::<u64>())),
    };
    let room = vitals.disk_free_bytes.or(vitals.memory_bytes_max).unwrap_or(u64::MAX);
    let executor = Arc::clone(context.executor());
    let execute = move |request| {
        let executor = Arc::clone(&executor);
        Box::pin(async move { executor.execute(true, request).await }) as BoxFuture<'static, _>
    };
    let bytes_max = CONTENT_BYTES_MAX.min(room / ROOM_DIVISOR);
    let api = LocalApi::new(Arc::new(execute), context.tasks.stopping().clone(), bytes_max);
    let path = folder.join("archive");
    let failed = |error: io::Error| format!("cannot use {}: {error}", folder.display());
    // A crash may have left the folder behind. If it stays, making it fails.
    _ = fs::remove_dir_all(&folder);
    DirBuilder::new().mode(0o700).create(&folder).map_err(failed)?;
    let written = archiver(kind, api, &path).and_then(|warnings| {
        Ok((File::open(&path).map_err(failed)?, fs::metadata(&path).map_err(failed)?.len(), warnings))
    });
    _ = fs::remove_dir_all(&folder);
    written
}
