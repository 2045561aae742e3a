//! Memory and disk limits.
