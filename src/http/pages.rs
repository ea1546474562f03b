//! The HTML status pages, which show the same data as the JSON API.
//!
//! Pages are rendered on the server and use one style sheet and one small script. The script only refreshes the page,
//! so everything works without it. Clients that do not request HTML get JSON from the same path.
//!
//! Names come from the network and are untrusted. `maud` escapes them, and [`display::name`] reveals hidden characters.
//!
//! | file | content |
//! |---|---|
//! | `layout.rs`, `assets.rs`, `style.css`, `script.js` | parts common to all pages |
//! | `words.rs` | formatting of times, percentages and names |
//! | `overview.rs` | the overview page |
//! | `rings.rs`, `ring.rs`, `circle.rs`, `instances.rs`, `forget.rs` | ring list, ring page, drawing, table, form |
//! | `history.rs`, `guide.rs` | the history and the guided migration panel of the migration page |
//! | `members.rs`, `migration.rs`, `partitions.rs`, `store.rs`, `actors.rs`, `settings.rs` | the other pages |
//! | `messages.rs` | the message history of the members page |
//! | `login.rs` | login and logout |

pub(super) mod actors;
pub(super) mod assets;
mod display;
mod layout;
pub(super) mod login;
pub(super) mod members;
pub(super) mod migration;
pub(super) mod overview;
pub(super) mod partitions;
pub(super) mod ring;
pub(super) mod rings;
pub(super) mod settings;
pub(super) mod store;

pub(super) use self::layout::{failure, redirect_to_directory};
