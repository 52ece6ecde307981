//! `/api/v1/archives`: has this node write a backup or the doctor's bundle, for a caller without the program.
//!
//! The node runs the code of the commands against its own router. The file loses its name once it is complete, and is
//! fetched in pieces, because a connection has a time limit.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _};
use std::path::Path as FilePath;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, Method, Request, StatusCode, header};
use axum::{Json, Router};
use flockmq_runtime::net::ask::Answer;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio_util::sync::CancellationToken;
use utoipa::ToSchema;

use super::answer::router;
use super::changes::{Body, Refusal, allow, permit};
use super::flock::PEER_ANSWER_BYTES_MAX;
use super::openapi::{Routes, serve};
use super::query::Query;
use super::state::State;

/// Most bytes of an archive's contents, before compression.
const CONTENT_BYTES_MAX: u64 = 1 << 30;
/// An archive takes at most this fraction of the free disk or, without a data directory, of the memory.
const ROOM_DIVISOR: u64 = 8;
const PIECE_BYTES_MAX: u64 = 4 << 20;
/// Time for which a complete archive is kept.
const KEPT_FOR: Duration = Duration::from_secs(1_800);

/// Writes an archive to a path from the answers of the API, and returns its warnings. It blocks.
pub type Archiver = fn(ArchiveKind, LocalApi, &FilePath) -> Result<Vec<String>, String>;

/// The contents of an archive.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ArchiveKind {
    /// The file of `flockmq backup create`.
    Backup,
    /// The file of `flockmq doctor --bundle`.
    Doctor,
}

/// This node's API without a socket, with the rights of the operator who has asked for the archive.
#[derive(Clone)]
pub struct LocalApi {
    router: TowerToHyperService<Router>,
    stopping: CancellationToken,
    bytes: Arc<AtomicU64>,
    bytes_max: u64,
}

/// The means to write an archive, and the latest one.
#[derive(Clone, Default)]
pub(super) struct Archives {
    pub(super) archiver: Option<Archiver>,
    latest: Arc<Mutex<Option<Archive>>>,
}

/// An archive that is being written, is complete, or has failed.
#[derive(Clone, Default, Serialize, ToSchema)]
struct Archive {
    /// The archive's id, which only this node knows.
    id: String,
    /// The size of the file, once it is complete.
    bytes: Option<u64>,
    /// The reason why there will be no file.
    error: Option<String>,
    /// Sentences about data that the file may lack.
    warnings: Vec<String>,
    #[serde(skip)]
    file: Option<Arc<File>>,
    /// Cancelled when another archive replaces this one.
    #[serde(skip)]
    replaced: CancellationToken,
}

/// The archive to write.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ArchiveOrder {
    /// The contents.
    kind: ArchiveKind,
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, begin, progress, piece);
}

/// Begin to write a backup of the cluster, or the doctor's bundle, for download.
///
/// The node keeps the file for 30 minutes, or until the next archive is begun.
#[utoipa::path(post, path = "/api/v1/archives", request_body = ArchiveOrder, responses(
    (status = 202, description = "The node has started writing the archive.", body = Archive),
    (status = 409, description = "Another archive is being written, or the node is embedded in another application.")))]
async fn begin(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<ArchiveOrder>,
) -> Result<(StatusCode, Json<Archive>), Refusal> {
    let ArchiveOrder { kind } = permit(&state, &headers, body)?;
    let conflict = |error: &str| Refusal::new(StatusCode::CONFLICT, error);
    let lacking = || conflict("this node cannot write archives: use `flockmq backup` or `flockmq doctor`");
    let archiver = state.archives.archiver.ok_or_else(lacking)?;
    let archive = Archive { id: format!("{:032x}", rand::random::<u128>()), ..Archive::default() };
    let mut latest = state.archives.latest.lock();
    if latest.as_ref().is_some_and(|it| it.bytes.is_none() && it.error.is_none()) {
        return Err(conflict("another archive is being written: try again when it is complete"));
    }
    latest.replace(archive.clone()).inspect(|old| old.replaced.cancel());
    drop(latest);
    state.tasks.spawn("archive", write_and_keep(state.clone(), archiver, kind, archive.clone()));
    Ok((StatusCode::ACCEPTED, Json(archive)))
}

/// Get the state of an archive. The caller needs the right to make changes.
#[utoipa::path(get, path = "/api/v1/archives/{id}",
    params(("id" = String, Path, description = "The archive's id.")),
    responses(
        (status = 200, description = "The state.", body = Archive),
        (status = 404, description = "This node has no such archive.")))]
async fn progress(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Result<Path<String>, PathRejection>,
) -> Result<Json<Archive>, Refusal> {
    find(&state, &headers, &id?.0).map(Json)
}

/// Get up to 4 MiB of a complete archive. The caller needs the right to make changes.
#[utoipa::path(get, path = "/api/v1/archives/{id}/file",
    params(
        ("id" = String, Path, description = "The archive's id."),
        ("offset" = Option<u64>, Query, description = "The first byte; 0 by default.")),
    responses(
        (status = 200, description = "The bytes; none at the end.", content_type = "application/octet-stream", body = String),
        (status = 404, description = "This node has no such archive."),
        (status = 409, description = "The archive is not complete, or cannot be read.")))]
async fn piece(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    id: Result<Path<String>, PathRejection>,
    RawQuery(query): RawQuery,
) -> Result<Vec<u8>, Refusal> {
    let query = Query::parse(query.as_deref().unwrap_or_default(), &["offset"]).map_err(Refusal::wrong)?;
    let offset = query.number("offset").map_err(Refusal::wrong)?.unwrap_or_default();
    let Archive { file: Some(file), bytes: Some(size), .. } = find(&state, &headers, &id?.0)? else {
        return Err(Refusal::new(StatusCode::CONFLICT, "the archive is not complete"));
    };
    let read = state.readers.read(move || {
        let mut bytes = vec![0; size.saturating_sub(offset).min(PIECE_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    });
    read.await?
        .map_err(|error| Refusal::new(StatusCode::CONFLICT, format!("cannot read the archive: {error}")))
}

fn find(state: &State, headers: &HeaderMap, id: &str) -> Result<Archive, Refusal> {
    allow(state, headers)?;
    let found = state.archives.latest.lock().clone().filter(|archive| archive.id == id);
    let error = "there is no such archive: it has expired, was replaced, or is on another node";
    found.ok_or_else(|| Refusal::new(StatusCode::NOT_FOUND, error))
}

async fn write_and_keep(state: State, archiver: Archiver, kind: ArchiveKind, begun: Archive) {
    let (writer, id, replaced) = (state.clone(), begun.id.clone(), begun.replaced.clone());
    let written = state.tasks.compute("archive", move || write(&writer, archiver, kind)).await;
    *state.archives.latest.lock() =
        Some(match written.unwrap_or_else(|| Err("the node has failed".to_owned())) {
            Ok((file, bytes, warnings)) => {
                Archive { file: Some(Arc::new(file)), bytes: Some(bytes), warnings, ..begun }
            }
            Err(error) => Archive { error: Some(error), ..begun },
        });
    state.tasks.stopping().run_until_cancelled(tokio::time::timeout(KEPT_FOR, replaced.cancelled())).await;
    state.archives.latest.lock().take_if(|archive| archive.id == id);
}

/// Returns the open file, its size and its warnings.
fn write(state: &State, archiver: Archiver, kind: ArchiveKind) -> Result<(File, u64, Vec<String>), String> {
    let vitals = state.examiner.as_ref().map(|it| it.vitals()).unwrap_or_default();
    let folder = match &vitals.data_dir {
        Some(data_dir) => data_dir.join("archive.tmp"),
        None => std::env::temp_dir().join(format!("flockmq-archive-{:016x}", rand::random::<u64>())),
    };
    let room = vitals.disk_free_bytes.or(vitals.memory_bytes_max).unwrap_or(u64::MAX);
    let api = LocalApi {
        router: TowerToHyperService::new(router(state.clone())),
        stopping: state.tasks.stopping().clone(),
        bytes: Arc::default(),
        bytes_max: CONTENT_BYTES_MAX.min(room / ROOM_DIVISOR),
    };
    let (path, failed) =
        (folder.join("archive"), |error: io::Error| format!("cannot use {}: {error}", folder.display()));
    // A crash may have left the folder behind. If it stays, making it fails.
    _ = fs::remove_dir_all(&folder);
    DirBuilder::new().mode(0o700).create(&folder).map_err(failed)?;
    let written = archiver(kind, api, &path).and_then(|warnings| {
        Ok((File::open(&path).map_err(failed)?, fs::metadata(&path).map_err(failed)?.len(), warnings))
    });
    _ = fs::remove_dir_all(&folder);
    written
}

impl LocalApi {
    /// Answers one request.
    pub async fn ask(&self, method: Method, path: &str, body: String) -> Answer {
        self.route(method, path, body).await.unwrap_or_else(|error| Answer {
            status: StatusCode::SERVICE_UNAVAILABLE,
            body: json!({ "error": error }).to_string().into(),
        })
    }

    async fn route(&self, method: Method, path: &str, body: String) -> Result<Answer, String> {
        let request =
            Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, "application/json");
        let request = request.body(axum::body::Body::from(body)).map_err(|error| error.to_string())?;
        let Ok(response) = self
            .stopping
            .run_until_cancelled(self.router.call(request))
            .await
            .ok_or("the node is stopping")?;
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), PEER_ANSWER_BYTES_MAX).await;
        let body = body.map_err(|error| error.to_string())?;
        if self.bytes_max < self.bytes.fetch_add(body.len() as u64, Ordering::Relaxed) {
            let mebibytes = self.bytes_max >> 20;
            return Err(format!(
                "a download from this node can have at most {mebibytes} MiB: use `flockmq backup create`"
            ));
        }
        Ok(Answer { status, body })
    }
}
