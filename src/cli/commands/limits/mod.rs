//! `dkv quota` and `dkv limit`, and what the two share.

pub(super) mod quota;
pub(super) mod rate;

use prost::Message;
use tonic::Code;

use crate::cli::output::warn;
use crate::server::client::{ClientError, Endpoints, submit};
use crate::server::proto::dkv::LimitChanged;

#[derive(Debug, thiserror::Error)]
enum LimitError {
    #[error(transparent)]
    Client(ClientError),
    #[error("this server has no quotas and no rate limits: it is etcd, or dkv 0.1.2 or older")]
    Unsupported,
    #[error("the quota was removed while its keys were counted")]
    Removed,
}

impl From<ClientError> for LimitError {
    fn from(error: ClientError) -> LimitError {
        // A cluster at a lower feature level answers with this code too, but explains itself.
        let is_unknown = error.code() == Some(Code::Unimplemented) && error.says("dkv.Limits");
        if is_unknown { LimitError::Unsupported } else { LimitError::Client(error) }
    }
}

/// Makes a change, and prints the server's notes on it.
async fn change<I: Message + Clone + 'static>(
    endpoints: &Endpoints,
    method: &'static str,
    request: I,
) -> Result<(), LimitError> {
    let LimitChanged { notes } = submit::<I, _>(endpoints, method, request).await?;
    notes.iter().for_each(|note| warn(note));
    Ok(())
}

/// The cell of a table that shows the mode.
fn mode(is_log_only: bool) -> String {
    if is_log_only { "log-only" } else { "enforce" }.to_owned()
}
