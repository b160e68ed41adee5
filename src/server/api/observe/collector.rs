//! Where a member sends its spans, and under which names.

use tonic::transport::Endpoint;

pub(crate) struct Collector {
    pub(crate) endpoint: Endpoint,
    pub(crate) service_name: String,
    pub(crate) instance_id: Option<String>,
    /// The share of calls without a caller's context that get a span, from 0 to 1.
    pub(crate) sampled_share: f64,
}
