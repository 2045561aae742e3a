//! Encodes a user's permissions in a script's operation, so that any coordinator enforces them. Passwords are left out.
//!
//! A user from the file is its right, followed by its prefixes. A run-time user is [`RULES`], its name and its rules.

use crate::base::rules::Rules;
use crate::base::user::{DEFAULT_USER, Right, User};
use crate::types::collection::pair::{put_bytes, take_bytes};

const RIGHTS: [Right; 3] = [Right::Read, Right::Write, Right::Admin];
/// Not a right, so a node that knows no rules refuses the script.
const RULES: u8 = 3;

pub(super) fn encode(user: &User) -> Vec<u8> {
    let mut encoded = Vec::new();
    if let Some(rules) = user.rules() {
        encoded.push(RULES);
        put_bytes(&mut encoded, user.name().as_bytes());
        encoded.extend(rules.permissions_text());
    } else {
        encoded.push(user.right() as u8);
        for prefix in user.prefixes() {
            put_bytes(&mut encoded, prefix);
        }
    }
    encoded
}

pub(super) fn decode(encoded: &[u8]) -> Option<User> {
    let (&kind, mut rest) = encoded.split_first()?;
    if kind == RULES {
        let name = str::from_utf8(take_bytes(&mut rest)?).ok()?;
        return Some(User::with_rules(name, Rules::from_text(rest)?));
    }
    let prefixes = std::iter::from_fn(|| take_bytes(&mut rest)).map(<[u8]>::to_vec).collect();
    User::new(DEFAULT_USER, *RIGHTS.get(usize::from(kind))?, prefixes).ok()
}
