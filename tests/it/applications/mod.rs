//! Runs unmodified etcd applications against dkv: Kubernetes, `etcdctl`, HAProxy and client libraries.
//!
//! `.ci/install` puts Kubernetes, HAProxy and the libraries into `.tools`.

mod bitnami;
mod chart;
mod cluster;
mod control_plane;
mod dashboard;
mod deployment;
mod disturbances;
mod etcdctl;
mod haproxy;
mod image;
mod kubeadm;
mod kubernetes;
mod libraries;
mod life;
mod migration;
mod objects;
mod quotas;
mod undo;
