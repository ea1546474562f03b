//! Replicated rows, through the public API.

mod faults;
pub(crate) mod fleet;
mod founding;
mod leaving;
mod losses;
mod requests;
mod sockets;
mod starting;
