//! TLS to servers outside the cluster. Their certificates name their hosts, and they may use TLS 1.2.

use std::io;
use std::sync::Arc;

use rustls::client::WantsClientCert;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use tokio_rustls::TlsConnector;

use super::{Stream, tls};
use crate::config::secrets::TlsTexts;

/// Reads the system's CA certificates, or those that `SSL_CERT_FILE` and `SSL_CERT_DIR` name.
pub(super) fn system_roots() -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        let reason = "no CA certificates found: install the system's, or set SSL_CERT_FILE to a readable PEM file";
        return Err(io::Error::other(reason));
    }
    Ok(roots)
}

pub(super) fn builder(
    roots: impl Into<Arc<RootCertStore>>,
) -> io::Result<ConfigBuilder<ClientConfig, WantsClientCert>> {
    let builder = ClientConfig::builder_with_provider(tls::provider()).with_safe_default_protocol_versions();
    Ok(builder.map_err(io::Error::other)?.with_root_certificates(roots))
}

/// The TLS settings for one host.
#[derive(Clone)]
pub struct HostTls {
    connector: TlsConnector,
    host: ServerName<'static>,
}

impl HostTls {
    /// Trusts the CAs in the PEM text `ca`, or else those of the system. `own` is a client certificate.
    ///
    /// # Errors
    /// The host name, a certificate or the key is invalid.
    pub fn new(host: &str, ca: Option<&str>, own: Option<&TlsTexts>) -> io::Result<Self> {
        let builder = match ca {
            Some(ca) => builder(tls::roots(ca).map_err(io::Error::other)?)?,
            None => builder(system_roots()?)?,
        };
        let config = match own.map(tls::identity).transpose().map_err(io::Error::other)? {
            Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
            None => builder.with_no_client_auth(),
        };
        let host = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).map_err(io::Error::other)?;
        Ok(Self { connector: Arc::new(config).into(), host })
    }

    /// Performs the handshake on a TCP stream.
    ///
    /// # Errors
    /// The handshake failed, for example because the certificate names another host.
    pub async fn secure(&self, stream: Stream) -> io::Result<Stream> {
        let Stream::Tcp(tcp) = stream else { return Ok(stream) };
        Ok(Stream::secured(self.connector.connect(self.host.clone(), tcp).await?.into()))
    }
}
