//! TLS configuration, certificate checks and handshakes. A member's certificate names its node, so that members
//! cannot impersonate each other.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use rustls::client::{ResolvesClientCert, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{
    ClientHello, NoServerSessionStorage, ParsedCertificate, ResolvesServerCert, WebPkiClientVerifier,
};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    ALL_VERSIONS, CertificateError, ClientConfig, RootCertStore, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::Stream;
use crate::base::id::NodeId;
use crate::config::secrets::TlsTexts;

/// The name in every member's certificate.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub const MEMBER: &str = "member.trellis";
/// Suffix of user names in client certificates.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub const USER: &str = "user.trellis";
/// Timeout of the TLS handshake, including the wait for the first byte.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Time and byte limits for draining a rejected connection, so that the client can read the error.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
const DRAIN_BYTES_MAX: u64 = 65_536;
/// A warning begins this long before a certificate expires, or for the last quarter of a shorter life.
const WARNING_S: u64 = 14 * DAY_S;
const DAY_S: u64 = 86_400;
static ONLY_TLS_1_3: &[&SupportedProtocolVersion] = &[&TLS13];

/// First byte of a TLS connection.
const HANDSHAKE: u8 = 0x16;

/// An invalid TLS configuration. Messages never include key material.
#[derive(Debug, thiserror::Error)]
pub enum BadTls {
    /// A file lacks the expected PEM item.
    #[error("{name}: no {what} in PEM")]
    Nothing {
        /// The option.
        name: &'static str,
        /// The expected item.
        what: &'static str,
    },
    /// The certificate or its key is invalid.
    #[error("tls-cert, tls-key: {0}")]
    Certificate(rustls::Error),
    /// The CA certificate is invalid or did not issue the node's certificate.
    #[error("tls-ca: {0}")]
    Authority(String),
    /// The certificate does not name this node.
    #[error("tls-cert: this node's certificate must name `{0}`: see `trellis-cli certs node` and --node-id")]
    NotOurs(String),
}

/// The name required in a node's certificate.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub fn name_of(node: &NodeId) -> String {
    format!("{node}.{MEMBER}")
}

/// The local certificate and key, replaceable at run time.
#[derive(Debug)]
struct CertResolver(ArcSwap<CertifiedKey>);

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.0.load_full())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

// The alternative provider adds post-quantum key exchange, but also minutes of C compilation.
#[allow(deprecated, reason = "ring stays maintained; see docs/internals/adr/0023-tls-and-node-certificates.md")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn certificates(name: &'static str, text: &str) -> Result<Vec<CertificateDer<'static>>, BadTls> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    found.ok().filter(|found| !found.is_empty()).ok_or(BadTls::Nothing { name, what: "certificate" })
}

pub(super) fn identity(texts: &TlsTexts) -> Result<CertifiedKey, BadTls> {
    let chain = certificates("tls-cert", &texts.cert)?;
    let key = PrivateKeyDer::from_pem_slice(texts.key.reveal().as_bytes());
    let key = key.map_err(|_| BadTls::Nothing { name: "tls-key", what: "private key" })?;
    CertifiedKey::from_der(chain, key, &provider()).map_err(BadTls::Certificate)
}

pub(super) fn roots(text: &str) -> Result<Arc<RootCertStore>, BadTls> {
    let mut roots = RootCertStore::empty();
    for authority in certificates("tls-ca", text)? {
        roots.add(authority).map_err(|error| BadTls::Authority(error.to_string()))?;
    }
    Ok(Arc::new(roots))
}

/// Verifies the node's own certificate chain as a peer would: for both ends of a connection, at the current time.
fn verify(own: &CertifiedKey, authorities: Option<&Arc<RootCertStore>>) -> Result<(), BadTls> {
    use CertificateError::{BadSignature, ExpiredContext, InvalidPurposeContext, NotValidYetContext, UnknownIssuer};

    let (leaf, chain) = own.cert.split_first().ok_or(BadTls::Nothing { name: "tls-cert", what: "certificate" })?;
    let parsed = ParsedCertificate::try_from(leaf).map_err(BadTls::Certificate)?;
    let now = UnixTime::now();
    let algorithms = provider().signature_verification_algorithms.all;
    let as_server =
        |roots: &RootCertStore| verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, algorithms);

    let Some(roots) = authorities else {
        // The clients' authorities are unknown, but dates and purpose are checked before the issuer.
        return match as_server(&RootCertStore::empty()) {
            Err(rustls::Error::InvalidCertificate(
                error @ (ExpiredContext { .. } | NotValidYetContext { .. } | InvalidPurposeContext { .. }),
            )) => Err(BadTls::Certificate(error.into())),
            _ => Ok(()),
        };
    };

    let clients = client_verifier(roots)?;
    match as_server(roots).and_then(|()| clients.verify_client_cert(leaf, chain, now)) {
        Ok(_) if is_for(&parsed, MEMBER) => Ok(()),
        Ok(_) => Err(BadTls::NotOurs(MEMBER.into())),
        Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
            let reason = "the certificate in tls-cert has an unknown issuer or lacks an intermediate certificate \
                          (a running node keeps the tls-ca that it started with)";
            Err(BadTls::Authority(reason.into()))
        }
        Err(error) => Err(BadTls::Certificate(error)),
    }
}

/// A certificate's validity in Unix seconds. Verifying it at impossible times reveals both ends, without another
/// parser.
fn validity(certificate: &CertificateDer<'_>) -> Option<Range<u64>> {
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    let end_missed_by = |time_s| {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(time_s));
        match verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], time, &[]) {
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidYetContext { not_before: end, .. }
                | CertificateError::ExpiredContext { not_after: end, .. },
            )) => Some(end.as_secs()),
            _ => None,
        }
    };
    Some(end_missed_by(0).unwrap_or(0)..end_missed_by(u64::MAX)?)
}

fn client_verifier(roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, BadTls> {
    // Clients need no certificate. A member's is required when it identifies itself as a member.
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
    verifier.allow_unauthenticated().build().map_err(|error| BadTls::Authority(error.to_string()))
}

/// Whether a certificate is for `name`.
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub fn is_for(certificate: &ParsedCertificate<'_>, name: &str) -> bool {
    ServerName::try_from(name).is_ok_and(|name| verify_server_name(certificate, &name).is_ok())
}

/// A node's TLS configuration.
#[derive(Clone)]
#[cfg_attr(not(feature = "sim"), doc(hidden))]
pub struct Tls {
    identity: Arc<CertResolver>,
    authorities: Option<Arc<RootCertStore>>,
    /// The validity of the CA that expires last. The file may also have one that is being replaced.
    authority_validity: Option<Range<u64>>,
    server_config: Arc<ServerConfig>,
    /// Set if members use mutual TLS.
    client_config: Option<TlsClientConfig>,
    takes_plain: bool,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("mutual", &self.client_config.is_some()).finish_non_exhaustive()
    }
}

impl Tls {
    /// Parses and verifies the certificates. With `takes_plain`, plaintext connections are also accepted.
    ///
    /// # Errors
    /// See [`BadTls`].
    pub fn new(texts: &TlsTexts, takes_plain: bool) -> Result<Self, BadTls> {
        Self::with_versions(texts, takes_plain, false)
    }

    /// Like [`Self::new`]. Members always connect with TLS 1.3.
    pub(crate) fn with_versions(texts: &TlsTexts, takes_plain: bool, takes_tls_1_2: bool) -> Result<Self, BadTls> {
        let identity = Arc::new(CertResolver(ArcSwap::from_pointee(identity(texts)?)));
        let authorities = texts.ca.as_deref().map(roots).transpose()?;
        verify(&identity.0.load(), authorities.as_ref())?;
        let config = ServerConfig::builder_with_provider(provider());
        let config = config.with_protocol_versions(if takes_tls_1_2 { ALL_VERSIONS } else { ONLY_TLS_1_3 });
        let config = config.map_err(BadTls::Certificate)?;
        let config = match &authorities {
            None => config.with_no_client_auth(),
            Some(roots) => config.with_client_cert_verifier(client_verifier(roots)?),
        };
        let mut server_config = config.with_cert_resolver(identity.clone());
        // Disable session resumption, so that certificates are verified on every connection.
        server_config.send_tls13_tickets = 0;
        server_config.session_storage = Arc::new(NoServerSessionStorage {});
        let server_config = Arc::new(server_config);
        let client_config =
            authorities.clone().map(|roots| TlsClientConfig::with(roots, Some(identity.clone()))).transpose()?;
        let listed = texts.ca.iter().flat_map(|text| certificates("tls-ca", text)).flatten();
        let authority_validity = listed.filter_map(|it| validity(&it)).max_by_key(|validity| validity.end);
        Ok(Self { identity, authorities, authority_validity, server_config, client_config, takes_plain })
    }

    /// Replaces the certificate and key for new connections. The trusted CAs do not change.
    ///
    /// # Errors
    /// See [`BadTls`]. The old certificate stays in use.
    pub fn change(&self, texts: &TlsTexts, node: &NodeId) -> Result<(), BadTls> {
        let next = identity(texts)?;
        verify(&next, self.authorities.as_ref())?;
        self.check(&next, node)?;
        self.identity.0.store(Arc::new(next));
        Ok(())
    }

    /// The setting whose certificate expires first, and its validity.
    fn first_to_expire(&self) -> Option<(&'static str, Range<u64>)> {
        let own = self.identity.0.load();
        let own = own.cert.iter().filter_map(validity).map(|validity| ("tls-cert", validity));
        own.chain(self.authority_validity.clone().map(|validity| ("tls-ca", validity))).min_by_key(|(_, it)| it.end)
    }

    /// When the node's certificate or its authority expires, in Unix seconds.
    #[cfg(feature = "server")]
    pub(crate) fn expiry_s(&self) -> Option<u64> {
        self.first_to_expire().map(|(_, validity)| validity.end)
    }

    /// Describes a certificate that should have been renewed by now.
    pub fn expiry_warning(&self) -> Option<String> {
        let (name, Range { start, end }) = self.first_to_expire()?;
        let left_s = end.saturating_sub(UnixTime::now().as_secs());
        (left_s <= WARNING_S.min(end.saturating_sub(start) / 4)).then(|| match left_s {
            0 => format!("{name}: the certificate has expired"),
            1..DAY_S => format!("{name}: the certificate expires within a day"),
            _ => format!("{name}: the certificate expires within {} days", left_s / DAY_S + 1),
        })
    }

    /// With mutual TLS, checks that the certificate names `node`.
    ///
    /// # Errors
    /// [`BadTls::NotOurs`].
    pub fn fits(&self, node: &NodeId) -> Result<(), BadTls> {
        self.check(&self.identity.0.load(), node)
    }

    fn check(&self, identity: &CertifiedKey, node: &NodeId) -> Result<(), BadTls> {
        let name = name_of(node);
        let certificate = identity.cert.first().and_then(|first| ParsedCertificate::try_from(first).ok());
        let fits = certificate.is_some_and(|identity| is_for(&identity, &name) && is_for(&identity, MEMBER));
        if self.client_config.is_none() || fits { Ok(()) } else { Err(BadTls::NotOurs(name)) }
    }

    /// The configuration for the HTTP server.
    pub fn for_http(&self) -> ServerConfig {
        ServerConfig::clone(&self.server_config)
    }

    /// Returns true if members use mutual TLS.
    pub fn is_mutual(&self) -> bool {
        self.client_config.is_some()
    }

    /// The client configuration for connections to other members.
    pub fn client_config(&self) -> Option<&TlsClientConfig> {
        self.client_config.as_ref()
    }

    /// Performs the server side of the TLS handshake.
    ///
    /// # Errors
    /// A description of the failure, for logging.
    pub async fn accept(&self, stream: Stream) -> Result<Stream, String> {
        self.accept_unless(stream, None).await
    }

    /// Like [`Self::accept`], but returns a connection that starts with `marker` as it is.
    pub(crate) async fn accept_unless(&self, stream: Stream, marker: Option<u8>) -> Result<Stream, String> {
        let Stream::Tcp(tcp) = stream else { return Ok(stream) };
        let result = tokio::time::timeout(HANDSHAKE_MAX, self.handshake(tcp, marker)).await;
        let (why, tcp) = match result {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err((error, tcp))) => (error.to_string(), tcp),
            Err(_) => return Err("TLS handshake timed out".into()),
        };
        // Closing with unread input sends a reset, which could discard the error message.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, drain(tcp)).await;
        Err(why)
    }

    /// Performs the server side of a handshake that negotiates HTTP/2.
    pub(crate) async fn accept_http2(&self, stream: Stream) -> io::Result<Stream> {
        let Stream::Tcp(tcp) = stream else { return Ok(stream) };
        let mut config = self.for_http();
        config.alpn_protocols = vec![b"h2".to_vec()];
        let accepted = tokio::time::timeout(HANDSHAKE_MAX, TlsAcceptor::from(Arc::new(config)).accept(tcp)).await??;
        Ok(Stream::secured(accepted.into()))
    }

    async fn handshake(&self, mut tcp: TcpStream, marker: Option<u8>) -> Result<Stream, (io::Error, TcpStream)> {
        let mut first = [0];
        match tcp.peek(&mut first).await {
            Ok(0) => Err((io::Error::other("connection closed before the TLS handshake"), tcp)),
            Ok(_) if first[0] == HANDSHAKE => {
                let result = TlsAcceptor::from(self.server_config.clone()).accept(tcp).into_fallible().await;
                result.map(|result| Stream::secured(result.into()))
            }
            Ok(_) if self.takes_plain || marker == Some(first[0]) => Ok(Stream::Tcp(tcp)),
            Ok(_) => {
                let _ = tcp.write_all(b"-ERR this port speaks TLS\r\n").await;
                Err((io::Error::other("plain text on a TLS port"), tcp))
            }
            Err(error) => Err((error, tcp)),
        }
    }
}

async fn drain(mut tcp: TcpStream) -> io::Result<()> {
    tcp.shutdown().await?;
    tokio::io::copy(&mut tcp.take(DRAIN_BYTES_MAX), &mut tokio::io::sink()).await.map(drop)
}

/// TLS configuration for outgoing connections.
#[derive(Clone)]
pub struct TlsClientConfig(Arc<ClientConfig>);

impl fmt::Debug for TlsClientConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dials")
    }
}

impl TlsClientConfig {
    /// Creates a configuration that trusts the CAs in `ca`, with an optional client certificate.
    ///
    /// # Errors
    /// See [`BadTls`].
    pub fn new(ca: &str, own: Option<&TlsTexts>) -> Result<Self, BadTls> {
        let own = own.map(identity).transpose()?;
        Self::with(roots(ca)?, own.map(|own| Arc::new(CertResolver(ArcSwap::from_pointee(own)))))
    }

    fn with(roots: Arc<RootCertStore>, own: Option<Arc<CertResolver>>) -> Result<Self, BadTls> {
        let config = ClientConfig::builder_with_provider(provider());
        let config = config.with_protocol_versions(ONLY_TLS_1_3).map_err(BadTls::Certificate)?;
        let config = config.with_root_certificates(roots);
        Ok(Self(Arc::new(match own {
            Some(own) => config.with_client_cert_resolver(own),
            None => config.with_no_client_auth(),
        })))
    }

    /// Performs the client side of the TLS handshake with `node`, or with any member if `None`.
    ///
    /// # Errors
    /// The handshake failed, for example because the certificate names another node.
    #[cfg_attr(not(feature = "sim"), doc(hidden))]
    pub async fn secure(&self, stream: Stream, node: Option<&NodeId>) -> io::Result<Stream> {
        let Stream::Tcp(tcp) = stream else { return Ok(stream) };
        let name = node.map_or_else(|| MEMBER.to_owned(), name_of);
        let name = ServerName::try_from(name).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let result = TlsConnector::from(self.0.clone()).connect(name, tcp).await?;
        Ok(Stream::secured(result.into()))
    }
}

#[doc(hidden)]
pub use super::deprecated::tls::*;
