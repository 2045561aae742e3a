//! `BITOP` on byte strings. Shorter values are padded with zeros.

use crate::base::op::BitOp;

/// Folds `value` into the accumulated result, which is `None` for the first value.
pub fn combine(op: BitOp, accumulated: Option<Vec<u8>>, value: &[u8]) -> Vec<u8> {
    let Some(mut bytes) = accumulated else {
        return if op == BitOp::Not { value.iter().map(|byte| !byte).collect() } else { value.to_vec() };
    };
    if bytes.len() < value.len() {
        bytes.resize(value.len(), 0);
    }

    let (both, rest) = bytes.split_at_mut(value.len());
    let pairs = both.iter_mut().zip(value);
    match op {
        BitOp::And => {
            for (byte, other) in pairs {
                *byte &= other;
            }
            rest.fill(0);
        }
        BitOp::Or => {
            for (byte, other) in pairs {
                *byte |= other;
            }
        }
        BitOp::Xor => {
            for (byte, other) in pairs {
                *byte ^= other;
            }
        }
        // `NOT` is unary. Given several values, it uses the last.
        BitOp::Not => return combine(op, None, value),
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shorter_values_end_in_zeros() {
        let of = |op, values: &[&[u8]]| {
            values.iter().fold(None, |accumulated, value| Some(combine(op, accumulated, value))).unwrap_or_default()
        };
        assert_eq!(of(BitOp::And, &[b"\xff\x0f", b"\x3c", b"\xff\xff\xff"]), b"\x3c\0\0");
        assert_eq!(of(BitOp::Or, &[b"\x01", b"\x02\x02", b""]), b"\x03\x02");
        assert_eq!(of(BitOp::Xor, &[b"\xff\xff", b"\x0f"]), b"\xf0\xff");
        assert_eq!(of(BitOp::And, &[b"", b"\xff"]), b"\0");
        assert_eq!(of(BitOp::Not, &[b"\x0f\xf0"]), b"\xf0\x0f");
        assert_eq!(of(BitOp::Not, &[b""]), b"");
    }
}
