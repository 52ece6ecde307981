//! The latest archive of this node, and the interface to the code that writes one.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::{Body, to_bytes};
use axum::http::{Method, Request, header};
use axum::response::Response;
use flockmq_api::archives::{Archive, ArchiveKind};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_runtime::net::ask::Answer;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::settings::PEER_RESPONSE_BYTES_MAX;

/// Writes an archive to a path from the answers of the API, and returns its warnings. It blocks.
pub type Archiver = fn(ArchiveKind, LocalApi, &Path) -> Result<Vec<String>, String>;

/// The means to write an archive, and the latest one.
#[derive(Clone, Default)]
pub(crate) struct Archives {
    pub(crate) archiver: Option<Archiver>,
    pub(crate) latest: Arc<Mutex<Option<KeptArchive>>>,
}

/// An archive that is being written, is complete, or has failed.
#[derive(Clone, Default)]
pub(crate) struct KeptArchive {
    pub(crate) progress: Archive,
    pub(crate) file: Option<Arc<File>>,
    /// Cancelled when another archive replaces this one.
    pub(crate) replaced: CancellationToken,
}

/// Passes a request to the executor, which is defined above this module.
type Execute = Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response> + Send + Sync>;

/// This node's API without a socket, with the rights of the operator who has asked for the archive.
#[derive(Clone)]
pub struct LocalApi {
    execute: Execute,
    stopping: CancellationToken,
    /// The size of all responses so far.
    bytes: Arc<AtomicU64>,
    bytes_max: u64,
}

impl LocalApi {
    pub(crate) fn new(execute: Execute, stopping: CancellationToken, bytes_max: u64) -> Self {
        Self { execute, stopping, bytes: Arc::default(), bytes_max }
    }

    /// Executes one request.
    pub async fn ask(&self, method: Method, path: &str, body: String) -> Answer {
        self.try_ask(method, path, body)
            .await
            .unwrap_or_else(|error| Answer { status: error.status, body: error.to_json().to_string().into() })
    }

    async fn try_ask(&self, method: Method, path: &str, body: String) -> Result<Answer, ApiError> {
        let unavailable = |message: String| ApiError::new(ErrorCode::Unavailable, message);
        let request =
            Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, "application/json");
        let request = request.body(Body::from(body)).map_err(|error| unavailable(error.to_string()))?;
        let response = self.stopping.run_until_cancelled((self.execute)(request)).await;
        let response = response.ok_or_else(|| unavailable("the node is stopping".to_owned()))?;
        let status = response.status();
        let body = to_bytes(response.into_body(), PEER_RESPONSE_BYTES_MAX).await;
        let body = body.map_err(|error| unavailable(error.to_string()))?;
        if self.bytes_max < self.bytes.fetch_add(body.len() as u64, Ordering::Relaxed) {
            let mebibytes = self.bytes_max >> 20;
            return Err(unavailable(format!(
                "a download from this node can have at most {mebibytes} MiB: use `flockmq backup create`"
            )));
        }
        Ok(Answer { status, body })
    }
}
