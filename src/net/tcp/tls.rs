//! TLS between nodes: both present a certificate, and both verify that the configured authority signed the other's.
//!
//! Invariant: if TLS is configured, no byte is exchanged without it, and only TLS 1.3 is used.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::connection_setup::{Io, SetupError};
use crate::error::NetError;
use crate::settings::TlsFiles;

/// The configurations for accepting and for dialing.
#[derive(Clone)]
pub struct Tls {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

const BINDING_LABEL: &[u8] = b"EXPORTER-holdfast-handshake";
const BINDING_BYTES: usize = 32;

fn unusable_file(file: &Path, reason: impl Display) -> NetError {
    NetError::Tls { file: file.display().to_string(), reason: reason.to_string() }
}

impl Tls {
    /// Relative paths start at `folder`.
    pub fn read(files: &TlsFiles, folder: &Path) -> Result<Self, NetError> {
        let (certificate, key) = (folder.join(&files.certificate), folder.join(&files.key));
        let authority = folder.join(&files.authority);
        let chain = read_certificates(&certificate)?;
        let private = PrivateKeyDer::from_pem_file(&key).map_err(|error| unusable_file(&key, error))?;
        let mut roots = RootCertStore::empty();
        for root in read_certificates(&authority)? {
            roots.add(root).map_err(|error| unusable_file(&authority, error))?;
        }
        let roots = Arc::new(roots);
        let provider: Arc<CryptoProvider> = Arc::new(ring::default_provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|error| unusable_file(&authority, error))?;
        let unfit = |error: Error| unusable_file(&certificate, error);
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unfit)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), private.clone_key())
            .map_err(unfit)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unfit)?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain, private)
            .map_err(unfit)?;
        Ok(Self { acceptor: Arc::new(server).into(), connector: Arc::new(client).into() })
    }

    /// Returns the encrypted connection, and the key material that binds the handshake to it.
    pub async fn accept(&self, socket: TcpStream) -> Result<(Box<dyn Io>, Vec<u8>), SetupError> {
        let stream = self.acceptor.accept(socket).await.map_err(failed)?;
        let binding = stream.get_ref().1.export_keying_material([0; BINDING_BYTES], BINDING_LABEL, None);
        Ok((Box::new(stream), binding.map_err(failed)?.to_vec()))
    }

    /// `host`: the name or address that the peer's certificate must contain.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> Result<(Box<dyn Io>, Vec<u8>), SetupError> {
        let name = ServerName::try_from(host.to_owned()).map_err(failed)?;
        let stream = self.connector.connect(name, socket).await.map_err(failed)?;
        let binding = stream.get_ref().1.export_keying_material([0; BINDING_BYTES], BINDING_LABEL, None);
        Ok((Box::new(stream), binding.map_err(failed)?.to_vec()))
    }
}

fn failed(error: impl Display) -> SetupError {
    SetupError::Io(format!("TLS: {error}"))
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, NetError> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    match read {
        Ok(found) if found.is_empty() => Err(unusable_file(file, "the file contains no certificate")),
        Ok(found) => Ok(found),
        Err(error) => Err(unusable_file(file, error)),
    }
}
