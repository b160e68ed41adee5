//! Reads the scale of a StatefulSet and its volume claims from Kubernetes' API server. dkv makes no other call there.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use http::{Request, StatusCode, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::server::outside::Boundary;
use crate::server::{http1, tls};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The subresource `scale`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Scale {
    /// The pods that the operator wants.
    pub(super) spec: Count,
    /// The pods that exist, including those that terminate.
    pub(super) status: Count,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Count {
    /// Kubernetes omits a zero.
    #[serde(default)]
    pub(super) replicas: usize,
}

/// A PersistentVolumeClaim.
#[derive(Deserialize)]
pub(super) struct Claim {
    metadata: ClaimMetadata,
    status: ClaimStatus,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClaimMetadata {
    /// In UTC and whole seconds, so the texts sort by time.
    creation_timestamp: String,
}

#[derive(Deserialize)]
struct ClaimStatus {
    phase: String,
}

impl Claim {
    /// Whether this claim has a volume, and was created before `other`.
    pub(super) fn has_older_volume(&self, other: &Claim) -> bool {
        self.status.phase == "Bound" && self.metadata.creation_timestamp < other.metadata.creation_timestamp
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    /// The object or the permission is gone, as after an uninstall.
    #[error("the API server answered {0}: the pod's service account must be able to get {1}")]
    Denied(StatusCode, &'static str),
    /// The answer is complete, and is not the object. Asking again would not change that.
    #[error("{0}")]
    Malformed(String),
    #[error(transparent)]
    Unavailable(#[from] io::Error),
}

pub(super) struct ApiServer {
    address: String,
    /// The directory of the service account. Kubernetes renews its files, so each call reads them.
    account: PathBuf,
}

impl ApiServer {
    /// The server that Kubernetes names in the environment of every pod.
    pub(super) fn of_pod(account: &Path) -> Option<ApiServer> {
        let host = env::var("KUBERNETES_SERVICE_HOST").ok()?;
        let port = env::var("KUBERNETES_SERVICE_PORT").ok()?;
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        Some(ApiServer { address, account: account.to_owned() })
    }

    pub(super) async fn scale(&self, set: &str) -> Result<Scale, ApiError> {
        self.object("apis/apps/v1", &format!("statefulsets/{set}/scale"), "statefulsets/scale").await
    }

    /// The claim with this name, if it exists.
    pub(super) async fn claim(&self, name: &str) -> Result<Option<Claim>, ApiError> {
        match self.object("api/v1", &format!("persistentvolumeclaims/{name}"), "persistentvolumeclaims").await
        {
            Err(ApiError::Denied(StatusCode::NOT_FOUND, _)) => Ok(None),
            claim => claim.map(Some),
        }
    }

    /// Reads an object of the pod's namespace. `resource` is what a role calls it.
    async fn object<T: DeserializeOwned>(
        &self,
        group: &str,
        object: &str,
        resource: &'static str,
    ) -> Result<T, ApiError> {
        let path = format!("/{group}/namespaces/{}/{object}", self.read("namespace")?);
        Boundary::new("Kubernetes' API")
            .call(self.read_object(&path, resource))
            .await
            .map_err(io::Error::from)?
    }

    async fn read_object<T: DeserializeOwned>(
        &self,
        path: &str,
        resource: &'static str,
    ) -> Result<T, ApiError> {
        let response = timeout(REQUEST_TIMEOUT, self.get(path)).await.unwrap_or_else(|late| Err(late.into()));
        let (status, body) =
            response.map_err(|error| io::Error::other(format!("{}: {error}", self.address)))?;
        match status.as_u16() {
            // The error may quote the answer, so it is cut.
            200 => serde_json::from_slice(&body)
                .map_err(|error| ApiError::Malformed(format!("{:.300}", error.to_string()))),
            401 | 403 | 404 => Err(ApiError::Denied(status, resource)),
            _ => Err(io::Error::other(format!("the API server answered {status}")).into()),
        }
    }

    fn read(&self, name: &str) -> io::Result<String> {
        let path = self.account.join(name);
        match fs::read_to_string(&path) {
            Ok(text) => Ok(text.trim().to_owned()),
            Err(error) => Err(io::Error::other(format!("{}: {error}", path.display()))),
        }
    }

    fn connector(&self) -> io::Result<TlsConnector> {
        let authorities = tls::certificates(&self.account.join("ca.crt")).map_err(io::Error::other)?;
        let config = tls::Outgoing::trusting(tls::x509::Authorities::of(authorities)).into_config(None);
        Ok(Arc::new(config).into())
    }

    async fn get(&self, path: &str) -> io::Result<(StatusCode, Vec<u8>)> {
        let request = Request::get(path)
            .header(header::AUTHORIZATION, format!("Bearer {}", self.read("token")?))
            .body(String::new())
            .map_err(io::Error::other)?;

        let host = tls::host(&self.address).ok_or(io::ErrorKind::InvalidInput)?;
        let socket = TcpStream::connect(&self.address).await?;
        let stream = self.connector()?.connect(host, socket).await?;
        let mut connection = http1::Connection::over(stream, &self.address).await?;
        let response = connection.fetch(request, RESPONSE_BYTES_MAX).await?;
        Ok((response.status(), response.into_body().into()))
    }
}
