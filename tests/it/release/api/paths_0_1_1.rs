//! Names the paths of supported items that release 0.1.1 added. Frozen: see `mod.rs`.

mod cluster {
    use dkv::cluster::MemberError;
}
mod cluster_exams {
    use dkv::cluster::exams::{ExamError, try_integer_snapshot, try_string_snapshot};
}
mod cluster_workload {
    use dkv::cluster::workload::UnknownScenario;
}
mod machine {
    use dkv::machine::Region;
}
mod node {
    use dkv::node::{EngineKind, Timeouts};
}
mod node_client {
    use dkv::node::client::RaftStatus;
}
mod node_disk {
    use dkv::node::disk::Tracker;
}
mod node_membership {
    use dkv::node::membership::MembershipError;
}
mod node_membership_member_file {
    use dkv::node::membership::member_file::Identity;
}
mod node_notes {
    use dkv::node::notes::Metadata;
}
mod node_quota {
    use dkv::node::quota::QuotaUsage;
}
mod node_server {
    use dkv::node::server::{Extras, Keep, ServerError};
}
mod node_transport {
    use dkv::node::transport::{Context, LinkProfile};
}
mod node_transport_links {
    use dkv::node::transport::links::Links;
}
mod node_transport_tcp {
    use dkv::node::transport::tcp::Tcp;
}
mod tls {
    use dkv::tls::{CredentialsError, HandshakeError};
}
