//! Backup, restore, import and export.

mod export_rdb;
mod imports;
mod jobs;
mod restore;
