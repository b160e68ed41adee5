//! Refuses `Downgrade`. A success would tell the operator that an older etcd can start on this member's directory.

use tonic::Status;

use crate::server::proto::downgrade_request::DowngradeAction;
use crate::server::proto::{DowngradeRequest, DowngradeResponse};

pub(crate) async fn downgrade(request: DowngradeRequest) -> Result<DowngradeResponse, Status> {
    Err(match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate | DowngradeAction::Enable) => Status::failed_precondition(
            "this server is dkv, which cannot be downgraded to a version of etcd: --etcd-version changes the reported \
             version, --max-level keeps a rollback to an older dkv possible, and `dkv snapshot export` moves the \
             data to etcd",
        ),
        // Clients recognize etcd's text.
        Ok(DowngradeAction::Cancel) => Status::failed_precondition("etcdserver: no inflight downgrade job"),
        Err(_) => Status::invalid_argument(format!("unknown downgrade action {}", request.action)),
    })
}
