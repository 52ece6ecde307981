//! `/api/v1/log`: shows and changes the levels of the log on all nodes.

use std::time::Duration;

use flockmq_api::log::{GetLogLevels, LogLevels, LogOfNode, LogOverride, ResetLogLevel, SetLogLevel};
use flockmq_api::{ApiError, ErrorCode, Raw};
use flockmq_runtime::info;
use flockmq_runtime::logs::levels::{Levels, Override};
use flockmq_runtime::logs::{LINES_DROPPED, levels};
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

const SECONDS_MAX: u64 = 30 * 24 * 60 * 60;
/// Interval at which the overrides are checked for their end.
const EXPIRY_PAUSE: Duration = Duration::from_secs(1);

pub(super) fn register(routes: &mut Routes) {
    routes.add(show);
    routes.add(set);
    routes.add(reset);
}

async fn show(context: Context, request: GetLogLevels) -> Result<LogLevels, ApiError> {
    let local = change_locally(&context, |_| Ok(()));
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

async fn set(context: Context, request: SetLogLevel) -> Result<LogLevels, ApiError> {
    let change = &request.body;
    let level = levels::level(&change.level).map_err(ApiError::bad_request)?;
    let module = change.module.as_deref().map(levels::module).transpose().map_err(ApiError::bad_request)?;
    if change.seconds.is_some_and(|seconds| !(1..=SECONDS_MAX).contains(&seconds)) {
        return Err(ApiError::bad_request(
            "seconds: must be from 1 s to 30 days; omit it to keep the level until a reset",
        ));
    }
    let until = change.seconds.map(|seconds| clock::now() + Duration::from_secs(seconds));
    let local = change_locally(&context, |levels| levels.set(module, Override { level, until }));
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

async fn reset(context: Context, request: ResetLogLevel) -> Result<LogLevels, ApiError> {
    let module = request.module.as_deref().map(levels::module).transpose().map_err(ApiError::bad_request)?;
    let local = change_locally(&context, |levels| {
        levels.reset(&module);
        Ok(())
    });
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

/// Changes this node's levels, and describes them.
async fn change_locally(
    state: &State,
    change: impl FnOnce(&mut Levels) -> Result<(), String>,
) -> Result<LogLevels, ApiError> {
    let mut levels = levels::of_process()
        .ok_or_else(|| ApiError::new(ErrorCode::NotEnabled, "this process has no log"))?;
    change(&mut levels).map_err(ApiError::conflict)?;
    let now = clock::now();
    let overrides = levels.overrides().map(|(module, temporary)| LogOverride {
        module: module.clone(),
        level: temporary.level.to_owned(),
        seconds_left: temporary
            .until
            .map(|until| until.saturating_duration_since(now).as_secs_f64().ceil() as u64),
    });
    let own = &state.identity;
    let row = LogOfNode {
        node: own.name.clone(),
        node_id: own.id,
        configured: levels.configured().to_owned(),
        file: flockmq_runtime::logs::file::of_process().map(|file| file.path().display().to_string()),
        lines_dropped: LINES_DROPPED.get(),
        overrides: overrides.collect(),
    };
    Ok(LogLevels {
        id: own.id,
        name: own.name.clone(),
        nodes: vec![Raw::new(&row)],
        modules: Vec::new(),
        unreachable: Vec::new(),
    })
}

/// Ends each override when its time is over, until the node stops.
pub(crate) async fn expire_levels(tasks: Tasks) {
    while tasks.stopping().run_until_cancelled(tokio::time::sleep(EXPIRY_PAUSE)).await.is_some() {
        if levels::of_process().is_some_and(|mut levels| levels.expire(clock::now())) {
            info!(target: "flockmq::http::log", "a temporary log level has expired");
        }
    }
}
