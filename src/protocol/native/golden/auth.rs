//! Golden bytes of the authentication exchange.

use super::super::AuthMessage;
use super::numbers::proving_number;
use super::{Pin, part};

pub(super) fn auth_messages() -> Vec<Pin> {
    vec![
        part(
            "Proving::Challenge",
            AuthMessage::Challenge([1; 16]),
            proving_number,
            "00 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01",
        ),
        part(
            "Proving::Login",
            AuthMessage::Login { user: "ada", password: b"pw" },
            proving_number,
            "01 03 61 64 61 02 70 77",
        ),
        part(
            "Proving::Member",
            AuthMessage::Member { key: 300, nonce: [1; 16], proof: [3; 32] },
            proving_number,
            "02 ac 02 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01 \
             03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03",
        ),
        part(
            "Proving::Proven",
            AuthMessage::Proven([3; 32]),
            proving_number,
            "03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03",
        ),
    ]
}
