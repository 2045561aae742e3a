//! The `certs` command: creates a private CA and issues node and client certificates, for development and for clusters
//! without an existing CA.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};

use trellis::actors::runtime::clock::Clock;
use trellis::base::id::NodeId;
use trellis::net::tls::{MEMBER, USER, name_of};
use trellis::options::text;

use crate::failure::Failure;
use crate::output::file::write_new;
use crate::output::terminal::line;

/// Prefix of the CA's name. Part of its public key is appended, because certificates identify their issuer by name.
const AUTHORITY: &str = "Trellis cluster authority";

#[derive(Debug, Subcommand)]
pub(crate) enum Certs {
    /// Create a CA: ca.pem, for all nodes and clients, and ca-key.pem, which must stay private
    Init {
        /// Output directory; created if missing
        dir: PathBuf,
    },
    /// Issue a node certificate: ID.pem and ID-key.pem
    Node {
        /// Directory of the CA
        dir: PathBuf,
        /// The node's --node-id
        id: NodeId,
        /// Host names and addresses that clients connect to, in addition to localhost, 127.0.0.1 and ::1
        hosts: Vec<String>,
        #[command(flatten)]
        life: Validity,
    },
    /// Issue a client certificate that logs in as user NAME without a password: NAME.pem and NAME-key.pem
    Client {
        /// Directory of the CA
        dir: PathBuf,
        /// The user's name
        name: String,
        #[command(flatten)]
        life: Validity,
    },
}

/// A certificate's validity period.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Validity {
    /// Validity period in days
    #[arg(long, default_value_t = DAYS)]
    days: u16,
}

/// Default validity period of a certificate.
pub(crate) const DAYS: u16 = 365;
/// Validity period of the CA.
const AUTHORITY_DAYS: u16 = 3_650;
/// Certificates are backdated by this much to allow for clock skew.
const CLOCK_SKEW: Duration = Duration::from_secs(3_600);

/// Sets the validity period.
fn set_validity(params: &mut CertificateParams, days: u16) {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(Clock::os().unix_ms());
    params.not_before = now - CLOCK_SKEW;
    params.not_after = now + Duration::from_secs(u64::from(days) * 24 * 3_600);
}

impl Certs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        line(&match self {
            Self::Init { dir } => create_authority(&dir)?,
            Self::Node { dir, id, hosts, life } => for_node(&dir, &id, &hosts, life.days)?.write(&dir, id.as_str())?,
            Self::Client { dir, name: user, life } => {
                let names = vec![name(&format!("{user}.{USER}"))?];
                issue(&dir, &user, names, &[ExtendedKeyUsagePurpose::ClientAuth], life.days)?.write(&dir, &user)?
            }
        })
    }
}

/// Issues a node's certificate from the CA in `dir`.
pub(crate) fn for_node(dir: &Path, id: &NodeId, hosts: &[String], days: u16) -> Result<Pair, Failure> {
    let mut names = vec![name(MEMBER)?, name(&name_of(id))?];
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    for host in local.iter().chain(hosts) {
        names.push(host.parse::<IpAddr>().map_or_else(|_| name(host), |ip| Ok(SanType::IpAddress(ip)))?);
    }

    let purposes = [ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    issue(dir, id.as_str(), names, &purposes, days)
}

pub(crate) fn is_dns_name(text: &str) -> bool {
    text.split('.').all(|part| {
        let inside = part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        (1..=63).contains(&part.len()) && inside && !part.starts_with('-') && !part.ends_with('-')
    })
}

pub(crate) fn name(text: &str) -> Result<SanType, Failure> {
    let name = Ia5String::try_from(text).ok().filter(|_| is_dns_name(text));
    name.map(SanType::DnsName)
        .ok_or_else(|| Failure::Usage(format!("certs: `{text}` is not a valid DNS name for a certificate")))
}

fn failed(error: &rcgen::Error) -> Failure {
    Failure::Request(format!("certs: {error}"))
}

fn authority(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    // Skip the first byte, which identifies the key's encoding.
    let part: String = key.public_key_raw().iter().skip(1).take(4).map(|byte| format!("{byte:02x}")).collect();
    params.distinguished_name = subject_name(&format!("{AUTHORITY} {part}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

fn subject_name(name: &str) -> DistinguishedName {
    let mut common_name = DistinguishedName::new();
    common_name.push(DnType::CommonName, name);
    common_name
}

/// Returns the paths of the files.
pub(crate) fn create_authority(dir: &Path) -> Result<String, Failure> {
    std::fs::create_dir_all(dir)?;
    let key = KeyPair::generate().map_err(|error| failed(&error))?;
    let mut params = authority(&key);
    set_validity(&mut params, AUTHORITY_DAYS);
    let certificate = params.self_signed(&key).map_err(|error| failed(&error))?;
    Pair { key, certificate: certificate.pem() }.write(dir, "ca")
}

fn issue(
    dir: &Path,
    subject: &str,
    names: Vec<SanType>,
    purposes: &[ExtendedKeyUsagePurpose],
    days: u16,
) -> Result<Pair, Failure> {
    let text = text::read(&dir.join("ca-key.pem"));
    let text = text.map_err(|error| Failure::Usage(format!("{error}; `trellis-cli certs init` creates a CA")))?;
    let key = KeyPair::from_pem(&text).map_err(|error| failed(&error))?;
    let issuer = Issuer::new(authority(&key), key);

    let mut params = CertificateParams::default();
    params.distinguished_name = subject_name(subject);
    set_validity(&mut params, days);
    params.subject_alt_names = names;
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purposes.to_vec();

    let key = KeyPair::generate().map_err(|error| failed(&error))?;
    let certificate = params.signed_by(&key, &issuer).map_err(|error| failed(&error))?;
    Ok(Pair { key, certificate: certificate.pem() })
}

/// A key and its certificate in PEM.
pub(crate) struct Pair {
    key: KeyPair,
    certificate: String,
}

impl Pair {
    /// Writes both files or neither, and returns their paths. Never replaces a file.
    pub(crate) fn write(&self, dir: &Path, name: &str) -> Result<String, Failure> {
        let key_path = dir.join(format!("{name}-key.pem"));
        let cert_path = dir.join(format!("{name}.pem"));
        let named = |path: &Path, error| Failure::Request(format!("{}: {error}", path.display()));

        write_new(&key_path, self.key.serialize_pem(), 0o600).map_err(|error| named(&key_path, error))?;
        if let Err(error) = write_new(&cert_path, &self.certificate, 0o644) {
            std::fs::remove_file(&key_path)?;
            return Err(named(&cert_path, error));
        }
        Ok(format!("{}\n{}", key_path.display(), cert_path.display()))
    }
}
