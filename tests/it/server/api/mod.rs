//! Tests of what a member serves to clients: gRPC, the JSON gateway and the status page.

mod auth;
mod connections;
mod etcd;
mod etcd_clients;
mod forwarded_responses;
mod gateway_chunks;
mod generated_requests;
mod history;
mod hostile;
mod large_store;
mod leases;
mod links;
mod locks;
mod maintenance;
mod page;
mod rates;
mod reply_limits;
mod request_limits;
mod silent_members;
mod transient_errors;
mod watch;
