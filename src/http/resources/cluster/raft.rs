//! `/api/v1/cluster/raft`: the state of the Raft group, and the operator's commands.

use flockmq_api::cluster::{CommandRaft, GetRaftStatus, RaftArguments};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::{RaftError, RaftOperator, RaftStatus};

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    routes.add(get_status);
    routes.add(command);
}

async fn get_status(context: Context, _: GetRaftStatus) -> Result<RaftStatus, ApiError> {
    Ok(operator(&context)?.status())
}

async fn command(context: Context, request: CommandRaft) -> Result<RaftStatus, ApiError> {
    let CommandRaft { command, body: RaftArguments { node, discard } } = request;
    let operator = operator(&context)?;
    let outcome = match (command.as_str(), node.as_deref(), discard) {
        ("add", Some(node), false) => operator.add(node).await,
        ("remove", Some(node), false) => operator.remove(node).await,
        ("transfer", Some(node), false) => operator.transfer(node).await,
        ("recover", None, false) => operator.recover().await,
        ("join", None, true) => operator.join().await,
        ("disable", None, false) => operator.disable().await,
        ("add" | "remove" | "transfer", ..) => {
            return Err(ApiError::bad_request(r#"the body must be {"node": NAME}"#));
        }
        ("join", ..) => {
            return Err(ApiError::bad_request(
                r#"the body must be {"discard": true}: this group's log is lost"#,
            ));
        }
        ("recover" | "disable", ..) => return Err(ApiError::bad_request("the body must be {}")),
        _ => {
            let error = "the commands are add, remove, transfer, recover, join and disable";
            return Err(ApiError::new(ErrorCode::NotFound, error));
        }
    };
    outcome.map_err(|error| match error {
        RaftError::Unknown(_) => ApiError::new(ErrorCode::UnknownNode, error),
        RaftError::Refused(reason) => ApiError::conflict(reason),
    })?;
    Ok(operator.status())
}

fn operator(state: &State) -> Result<RaftOperator<'_>, ApiError> {
    let raft = state.cluster.as_ref().and_then(|cluster| cluster.raft());
    let error = "this node is not in Raft mode: see cluster.consistency";
    raft.map(|raft| raft.operator()).ok_or_else(|| ApiError::new(ErrorCode::NotEnabled, error))
}
