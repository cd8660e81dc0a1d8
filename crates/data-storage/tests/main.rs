//! The integration tests of `storage`, linked as one binary. A new file needs a `mod` line here.

mod directory;
mod s3_server;

mod confinement;
mod retries;
mod spliced;
mod stores;
