//! Behaviour that unmodified Redis clients rely on.
