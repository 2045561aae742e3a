//! Hanging disks and wrong clocks.
