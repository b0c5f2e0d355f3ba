//! The certificate of a node's HTTP server, which can be replaced while it runs.
//!
//! Invariant: a certificate is used only with its own key.

use std::path::Path;
use std::sync::{Arc, RwLock};

use holdfast_config::HttpTlsFiles;
use holdfast_runtime::locks::{read, write};
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;

use super::NodeError;

#[derive(Debug)]
pub struct ServerCertificate(RwLock<Arc<CertifiedKey>>);

/// Relative paths start at `folder`.
pub fn read_certificate(files: &HttpTlsFiles, folder: &Path) -> Result<CertifiedKey, NodeError> {
    let unusable = |file: &Path, reason: String| NodeError::Credential {
        key: "[http] tls",
        reason: format!("cannot use {}: {reason}", file.display()),
    };
    let (certificate, key) = (folder.join(&files.certificate), folder.join(&files.key));
    let chain = CertificateDer::pem_file_iter(&certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain = chain.map_err(|error| unusable(&certificate, error.to_string()))?;
    let private = PrivateKeyDer::from_pem_file(&key).map_err(|error| unusable(&key, error.to_string()))?;
    CertifiedKey::from_der(chain, private, &ring::default_provider()).map_err(|error| {
        unusable(&certificate, format!("it has no certificate of the key in {} ({error})", key.display()))
    })
}

impl ServerCertificate {
    pub fn new(certificate: CertifiedKey) -> Self {
        Self(RwLock::new(Arc::new(certificate)))
    }

    pub fn replace(&self, certificate: CertifiedKey) {
        *write(&self.0) = Arc::new(certificate);
    }

    /// Offers HTTP/1.1 alone. With HTTP/2 a client could leave an answer unread while its connection goes on, and no timeout would notice.
    pub fn server_config(self: Arc<Self>) -> ServerConfig {
        let builder = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("ring supports TLS 1.2 and 1.3");
        let mut config = builder.with_no_client_auth().with_cert_resolver(self);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config
    }
}

impl ResolvesServerCert for ServerCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(read(&self.0).clone())
    }
}
