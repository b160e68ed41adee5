//! Drives the [`Lowering`] of a transaction that writes while the cluster is at level 1.

use tonic::Status;

use super::Local;
use crate::core::machine::lowering::{ATTEMPTS_MAX, Lowering, Next};
use crate::core::machine::{Response, Txn};
use crate::server::api::errors;
use crate::server::api::grpc::budget::Share;
use crate::server::api::grpc::walk::Walk;
use crate::server::api::member::caller;

impl Local {
    /// Responds like a transaction of level 2. The transaction must be nested at most one level deep.
    pub(super) async fn submit_at_level_1(&self, txn: Txn, share: &Share) -> Result<Response, Status> {
        let (mut lowering, mut next) = Lowering::start(txn, ATTEMPTS_MAX);
        let mut view = None;
        loop {
            match next {
                Next::Read => {
                    let view = view.insert(self.member.read().await?);
                    let attempt = move |view: &Walk<'_>| {
                        let mut lowering = lowering.clone();
                        let next = lowering.take_view(view, || getrandom::u64().unwrap_or_default())?;
                        Ok((lowering, next))
                    };
                    (lowering, next) = share.walk(view, false, attempt).await?;
                }
                Next::Propose(command) => {
                    let (response, _) = self
                        .member
                        .client
                        .submit(&command, &caller::current())
                        .await
                        .map_err(errors::failed)?;
                    next = lowering.take_response(response)?;
                }
                Next::ProposeUnchanged(command) => return self.member.submit(&command).await,
                Next::FillIn(response) => {
                    let view = view.expect("a read precedes the proposal");
                    return share.compute(false, move || Ok(lowering.fill_in(&view, response)?)).await;
                }
                Next::Done(response) => return self.member.unless_refused(response),
            }
        }
    }
}
