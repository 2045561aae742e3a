//! Golden bytes of the authentication exchange.

use super::super::Proving;
use super::numbers::proving_number;
use super::{Pin, part};

pub(super) fn provings() -> Vec<Pin> {
    vec![
        part(
            "Proving::Challenge",
            Proving::Challenge([1; 16]),
            proving_number,
            "00 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01",
        ),
        part(
            "Proving::Login",
            Proving::Login { user: "ada", password: b"pw" },
            proving_number,
            "01 03 61 64 61 02 70 77",
        ),
        part(
            "Proving::Member",
            Proving::Member { key: 300, nonce: [1; 16], proof: [3; 32] },
            proving_number,
            "02 ac 02 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01 01 \
             03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03",
        ),
        part(
            "Proving::Proven",
            Proving::Proven([3; 32]),
            proving_number,
            "03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03 03",
        ),
    ]
}
