//! What people look at: the same as the JSON, drawn.
//!
//! A page is HTML from the server, with one style sheet and one small script; it works without the script, which only
//! keeps it up to date. Whoever does not ask for HTML gets the JSON of the same path.
//!
//! Names come from the network, and may be anything: everything is escaped by `maud`, and shown by [`words::name`].
//!
//! | file | what |
//! |---|---|
//! | `layout.rs`, `assets.rs`, `style.css`, `script.js` | what all pages have |
//! | `words.rs` | times, shares and names as people read them |
//! | `overview.rs` | everything on one screen, what is wrong first |
//! | `rings.rs`, `ring.rs`, `circle.rs`, `instances.rs`, `forget.rs` | rings: all, one, drawing, table, the dead |
//! | `history.rs` | how a move went, over time |
//! | `guide.rs` | a move that one node leads, on the page of the migration |
//! | `members.rs`, `migration.rs`, `store.rs`, `actors.rs`, `settings.rs` | one page each |
//! | `messages.rs` | the latest gossiped messages, on the page of the members |
//! | `login.rs` | who has the admin token, in a browser |

pub(super) mod actors;
pub(super) mod assets;
mod circle;
mod forget;
pub(super) mod guide;
mod history;
mod instances;
mod layout;
pub(super) mod login;
pub(super) mod members;
mod messages;
pub(super) mod migration;
pub(super) mod overview;
pub(super) mod partitions;
pub(super) mod ring;
pub(super) mod rings;
pub(super) mod settings;
pub(super) mod store;
mod words;

pub(super) use self::layout::{failure, to_directory};
