//! Replicated rows, through the public API.

mod faults;
pub(crate) mod fleet;
mod founding;
mod full_disks;
mod large_rows;
mod leaving;
mod losses;
mod pages;
mod requests;
mod sharing;
#[cfg(feature = "slow")]
mod slow;
mod snapshots;
mod sockets;
mod starting;
