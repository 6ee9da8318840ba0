//! Certificates: their files, handshakes and renewal.

mod containers;
mod files;
mod handshake;
mod renewal;
