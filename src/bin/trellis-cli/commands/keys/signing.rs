//! Creates and reads Ed25519 key files, which are PKCS #8 in PEM.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use ring::signature::{Ed25519KeyPair, KeyPair};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;

use trellis::options::text;
use trellis::protocol::base64;
use trellis::protocol::history::{Hex, PublicKey};

use crate::failure::Failure;
use crate::output::file;

/// The DER that precedes the seed (RFC 8410). `ring` generates a later version, which some libraries cannot read.
const PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

pub(crate) struct SigningKey(Ed25519KeyPair);

impl SigningKey {
    /// Writes a new key to a new file that only its owner can read.
    pub(crate) fn create(path: &Path) -> Result<Self, Failure> {
        let der = [PKCS8_PREFIX, &rand::random::<[u8; 32]>()].concat();
        let write = || -> io::Result<()> {
            let mut file = file::stage(path)?;
            writeln!(file, "-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----", base64::encode(&der))?;
            file.persist_noclobber(path)?.sync_all()
        };

        write().map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => Failure::Usage(format!("{} exists, nothing was written", path.display())),
            _ => Failure::Usage(format!("{}: {error}", path.display())),
        })?;
        Self::read(path)
    }

    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let pem = text::read(path).map_err(|error| Failure::Usage(error.to_string()))?;
        let pem = pem.lines().map(str::trim).collect::<Vec<_>>().join("\n");
        let der = PrivatePkcs8KeyDer::from_pem_slice(pem.as_bytes()).ok();
        let pair = der.and_then(|der| Ed25519KeyPair::from_pkcs8_maybe_unchecked(der.secret_pkcs8_der()).ok());
        let reason = text::hint(pem.as_bytes()).unwrap_or("expected an unencrypted Ed25519 private key in PEM");
        pair.map(Self).ok_or_else(|| Failure::Usage(format!("{}: {reason}", path.display())))
    }

    pub(crate) fn public_key(&self) -> PublicKey {
        Hex(self.0.public_key().as_ref().try_into().expect("a public key has 32 bytes"))
    }

    pub(crate) fn sign(&self, message: &[u8]) -> Hex<64> {
        Hex(self.0.sign(message).as_ref().try_into().expect("a signature has 64 bytes"))
    }
}
