//! Import and export of files as users save them.
