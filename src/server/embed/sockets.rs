//! Binds all addresses of a plan.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;

use tokio::net::TcpListener;

use super::error::ServeError;
use super::listen::{SocketFile, listen, listen_unix};
use super::plan::Plan;
use super::ports::Ports;
use crate::server::api::{Listener, Service};
use crate::server::tls::Credentials;

/// A bound socket for clients or probes.
pub(super) struct ClientSocket {
    pub(super) listener: Listener,
    pub(super) credentials: Option<Arc<Credentials>>,
    pub(super) service: Service,
    pub(super) file: Option<SocketFile>,
}

/// Returns the listener on the first peer address. The plan's links get the other listeners and the socket for QUIC.
pub(super) async fn bind_peers(plan: &mut Plan) -> Result<TcpListener, ServeError> {
    let addresses = &plan.peers.listen;
    let configured: Vec<_> = addresses.iter().filter_map(|address| address.parse().ok()).collect();
    let mut listeners = Vec::new();
    for address in addresses {
        // One listener for a name suffices, because a peer tries all its addresses.
        let others = Vec::from_iter(configured.iter().copied().filter(|other| address.parse() != Ok(*other)));
        listeners.push(bind(address, &others, &mut plan.ports).await?.swap_remove(0));
    }
    let first = listeners.remove(0);
    plan.links = plan.links.clone().with_listeners(listeners);
    if plan.config.uses_quic() {
        let failed = |source| ServeError::ListenUdp { address: addresses[0].clone(), source };
        let socket = first.local_addr().and_then(UdpSocket::bind).map_err(failed)?;
        plan.links = plan.links.clone().with_quic(socket, &plan.settings.note.told).map_err(failed)?;
    }
    Ok(first)
}

pub(super) async fn bind_clients(plan: &mut Plan) -> Result<Vec<ClientSocket>, ServeError> {
    let Plan { clients, ports, credentials, .. } = plan;
    let service = if clients.http.is_empty() { Service::All } else { Service::Grpc };
    let lists =
        [(&clients.listen, service), (&clients.http, Service::Http), (&clients.metrics, Service::Watching)];
    let urls = lists.into_iter().flat_map(|(urls, service)| urls.iter().map(move |url| (url, service)));
    let over_tcp = urls.clone().filter(|(url, _)| !url.is_unix);
    let configured: Vec<_> = over_tcp.filter_map(|(url, _)| url.address.parse().ok()).collect();
    let mut sockets = Vec::new();
    for (url, service) in urls {
        let credentials = url.credentials(credentials.as_deref());
        let socket =
            |listener, file| ClientSocket { listener, credentials: credentials.clone(), service, file };
        if url.is_unix {
            let failed = |source| ServeError::Listen {
                address: url.to_string(),
                source: ports.explain(&url.address, source),
            };
            let (listener, file) = listen_unix(&url.address).await.map_err(failed)?;
            sockets.push(socket(Listener::Unix(listener), Some(file)));
        } else {
            let listeners = bind(&url.address, &configured, ports).await?;
            sockets.extend(listeners.into_iter().map(|listener| socket(Listener::Tcp(listener), None)));
        }
    }
    Ok(sockets)
}

async fn bind(
    address: &str,
    configured: &[SocketAddr],
    ports: &mut Ports,
) -> Result<Vec<TcpListener>, ServeError> {
    let listeners = match ports.take(address) {
        Some(listener) => listener.map(|listener| vec![listener]),
        None => listen(address, configured).await,
    };
    listeners.map_err(|source| ServeError::Listen {
        address: address.to_owned(),
        source: ports.explain(address, source),
    })
}
