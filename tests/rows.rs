//! Replicated rows, through the public API.

mod faults;
mod fleet;
mod founding;
mod leaving;
mod losses;
mod requests;
mod sockets;
mod starting;
