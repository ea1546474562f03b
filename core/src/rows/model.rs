//! The plain data of replicated rows.

pub mod any_store;
pub mod encoding;
pub mod error;
pub mod layout;
pub mod log;
pub mod message;
pub mod record;
pub mod row;
pub mod selection;
mod typed_store;
pub mod view;
