//! Copies of the whole state: backup files, and the seeding of another cluster.

pub mod backup;
pub mod seed;
