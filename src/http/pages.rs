//! The HTML status pages, which show the same data as the JSON API.
//!
//! Pages are rendered on the server and use one style sheet and one small script. The script refreshes the page and
//! reports when it is out of date; all content and forms work without it. Clients that do not request HTML get JSON
//! from the same path.
//!
//! Names come from the network and are untrusted. `maud` escapes them, and [`display::name`] reveals hidden characters.
//!
//! | file | content |
//! |---|---|
//! | `layout.rs`, `assets.rs`, `style.css`, `script.js` | parts common to all pages |
//! | `display.rs` | formatting of times, percentages and names |
//! | `parts.rs` | cards, tables, badges and other components |
//! | `forms.rs`, `store/form.rs` | the rules and responses of forms that change something, and the form of a key |
//! | `overview.rs`, `overview/changes.rs` | the overview page and its list of recent changes |
//! | `rings.rs`, `ring.rs`, `ring/` | the ring list, and the ring page with its drawing, table and forget form |
//! | `migration/` | the blockers, the history, the guided migration panel and the forms of the migration page |
//! | `members.rs`, `migration.rs`, `partitions.rs`, `shards.rs`, `store.rs`, `actors.rs`, `settings.rs` | the other pages |
//! | `members/messages.rs` | the message history of the members page |
//! | `login.rs` | login and logout |

pub(super) mod actors;
pub(super) mod assets;
mod display;
pub(super) mod explain;
mod forms;
mod layout;
pub(super) mod login;
pub(super) mod members;
pub(super) mod migration;
pub(super) mod overview;
pub(super) mod partitions;
mod parts;
pub(super) mod ring;
pub(super) mod rings;
pub(super) mod settings;
#[cfg(feature = "sharding")]
pub(super) mod shards;
pub(super) mod store;

pub(super) use self::layout::failure;
