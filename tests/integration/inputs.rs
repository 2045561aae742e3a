//! Configuration and secret files as users save them.
