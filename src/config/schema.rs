//! The table of all keys, with their types and descriptions.
//!
//! [`section!`] derives the table from the section structs. A field's type determines the accepted values, and its doc
//! comment becomes the description. Loading, `annulus config reference` (`docs/reference/configuration.md`) and
//! `annulus config print` all use the table, so they cannot disagree.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use annulus_core::ring::tokens::SPREAD_INSTANCES;
use strum::VariantNames;

use super::{
    ByteSize, Compression, LookupStrategy, MergeStrategy, NodeRole, PartitionRingConfig, Placement, Profile,
    ReadyWithoutSeeds, RingConfig, Secret, StoreKind, TlsMode, TokenStrategy, TransportKind,
};

/// Defines a configuration section: a struct with each field's default written next to it.
///
/// The reference shows each field's doc comment verbatim, so write it for operators, without backticks or links, in
/// under 200 bytes. Rustdoc appends the default. A field without an explicit default uses its type's default.
/// `#[at_least(1)]` sets a minimum for an integer. `#[debug(function)]` makes `Debug` show the function's result instead
/// of the value. `not_settings` adds private fields that have no key.
macro_rules! section {
    (
        $(#[$meta:meta])*
        pub struct $name:ident {
            $(
                $(#[doc = $doc:literal])+
                $(#[at_least($least:literal)])?
                $(#[debug($debug:path)])?
                $(#[serde($($serde:tt)+)])?
                pub $field:ident: $type:ident $(<$inner:ident>)? $(= $default:expr)?,
            )+
        }
        $(not_settings { $($(#[$extra_meta:meta])* $extra:ident: $extra_type:ty,)+ })?
    ) => {
        #[derive(Clone, PartialEq, ::serde::Serialize, ::serde::Deserialize)]
        $(#[$meta])*
        #[serde(default, deny_unknown_fields)]
        #[non_exhaustive]
        pub struct $name {
            $(
                $(#[doc = $doc])+
                #[doc = $crate::config::schema::section!(@shown $type $(= $default)?)]
                $(#[serde($($serde)+)])?
                pub $field: $type $(<$inner>)?,
            )+
            $($(
                $(#[$extra_meta])*
                #[serde(skip)]
                pub(crate) $extra: $extra_type,
            )+)?
        }

        impl $name {
            /// Applies a change and returns the result: `.with(|it| it.field = value)`.
            #[must_use]
            pub fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
                change(&mut self);
                self
            }
        }

        impl ::std::fmt::Debug for $name {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.debug_struct(stringify!($name))
                    $(.field(stringify!($field), &$($debug)?(&self.$field)))+
                    $($(.field(stringify!($extra), &self.$extra))+)?
                    .finish()
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $crate::config::schema::section!(@default $($default)?),)+
                    $($($extra: Default::default(),)+)?
                }
            }
        }

        impl $crate::config::schema::Setting for $name {
            const SHAPE: $crate::config::schema::Shape = $crate::config::schema::Shape::Section(&[$(
                $crate::config::schema::FieldSchema {
                    name: stringify!($field),
                    shape: <$type $(<$inner>)? as $crate::config::schema::Setting>::SHAPE$(.at_least($least))?,
                    meaning: concat!($($doc),+),
                },
            )+]);
        }
    };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
    (@shown $type:ident = $default:expr) => { concat!("\n\nDefault: `", stringify!($default), "`.") };
    (@shown bool) => { "\n\nDefault: `false`." };
    (@shown u16) => { "\n\nDefault: 0." };
    (@shown u32) => { "\n\nDefault: 0." };
    (@shown f64) => { "\n\nDefault: 0." };
    (@shown Option) => { "\n\nDefault: `None`, which uses the profile's value." };
    (@shown String) => { "\n\nDefault: empty." };
    (@shown Secret) => { "\n\nDefault: empty." };
    (@shown Vec) => { "\n\nDefault: empty." };
    (@shown $type:ident) => { concat!("\n\nDefault: the default of [`", stringify!($type), "`].") };
}
pub(super) use section;

/// The type of value that a key accepts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    /// `true` or `false`.
    Bool,
    /// An integer in this inclusive range.
    Integer(u64, u64),
    /// A floating-point number.
    Number,
    /// A duration.
    Duration,
    /// A number of bytes.
    Size,
    /// Any string.
    Text,
    /// A string that is never printed.
    Secret,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// The name of a built-in or custom store.
    Store,
    /// A list of strings, or a comma-separated string.
    TextList,
    /// A list of integers up to this maximum, or a comma-separated string.
    IntegerList(u64),
    /// A list of IP addresses, or a comma-separated string.
    AddressList,
    /// A list of strings that are never printed.
    SecretList,
}

impl Kind {
    /// Describes the type for the reference and for error messages.
    pub fn describe(self) -> String {
        match self {
            Self::Bool => "true or false".to_owned(),
            Self::Integer(0, PORT_MAX) => "a port, 0 to 65535".to_owned(),
            Self::Integer(low, U32_MAX) => format!("a whole number of at least {low}"),
            Self::Integer(low, high) => format!("a whole number from {low} to {high}"),
            Self::Number => "a number".to_owned(),
            Self::Duration => "a duration such as 15s or 1m30s".to_owned(),
            Self::Size => "a size such as 1400B or 20MiB".to_owned(),
            Self::Text => "a string".to_owned(),
            Self::Secret => "a string (secret)".to_owned(),
            Self::Choice(words) => format!("one of {}", words.join(", ")),
            Self::Store => format!("one of {}, or a custom store", StoreKind::VARIANTS.join(", ")),
            Self::TextList => "a list of strings, or a comma-separated string".to_owned(),
            Self::IntegerList(most) => format!("a list of whole numbers up to {most}, or a comma-separated string"),
            Self::AddressList => "a list of IP addresses, or a comma-separated string".to_owned(),
            Self::SecretList => "a list of strings (secret)".to_owned(),
        }
    }

    /// Returns `true` if the value must not appear in messages.
    pub fn is_secret(self) -> bool {
        matches!(self, Self::Secret | Self::SecretList)
    }
}

/// The structure of a field.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shape {
    /// One value.
    Value(Kind),
    /// A nested section.
    Section(&'static [FieldSchema]),
    /// A list of sections with these fields.
    List(&'static [FieldSchema]),
}

impl Shape {
    /// Turns a section into a list of such sections.
    const fn listed(self) -> Self {
        match self {
            Self::Section(fields) => Self::List(fields),
            _ => panic!("only sections are listed"),
        }
    }

    /// Sets the minimum of an integer.
    pub(crate) const fn at_least(self, least: u64) -> Self {
        match self {
            Self::Value(Kind::Integer(_, most)) => Self::Value(Kind::Integer(least, most)),
            _ => panic!("at_least applies only to integers"),
        }
    }
}

/// One field of a section.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldSchema {
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    /// The field's doc comment, including the leading space of each line.
    pub(crate) meaning: &'static str,
}

/// A type that can be used for a configuration field.
pub(crate) trait Setting {
    const SHAPE: Shape;
}

macro_rules! settings {
    ($($type:ty: $kind:expr,)+) => {
        $(impl Setting for $type {
            const SHAPE: Shape = Shape::Value($kind);
        })+
    };
}

settings! {
    bool: Kind::Bool,
    u16: Kind::Integer(0, PORT_MAX),
    u32: Kind::Integer(0, U32_MAX),
    f64: Kind::Number,
    Duration: Kind::Duration,
    ByteSize: Kind::Size,
    String: Kind::Text,
    Secret: Kind::Secret,
    Vec<String>: Kind::TextList,
    Vec<u32>: Kind::IntegerList(SPREAD_INSTANCES as u64 - 1),
    Vec<IpAddr>: Kind::AddressList,
    Vec<Secret>: Kind::SecretList,
    Compression: Kind::Choice(Compression::VARIANTS),
    LookupStrategy: Kind::Choice(LookupStrategy::VARIANTS),
    MergeStrategy: Kind::Choice(MergeStrategy::VARIANTS),
    NodeRole: Kind::Choice(NodeRole::VARIANTS),
    Placement: Kind::Choice(Placement::VARIANTS),
    Profile: Kind::Choice(Profile::VARIANTS),
    ReadyWithoutSeeds: Kind::Choice(ReadyWithoutSeeds::VARIANTS),
    StoreKind: Kind::Store,
    TlsMode: Kind::Choice(TlsMode::VARIANTS),
    TokenStrategy: Kind::Choice(TokenStrategy::VARIANTS),
    TransportKind: Kind::Choice(TransportKind::VARIANTS),
}

/// An optional field, whose default comes from the profile.
impl<T: Setting> Setting for Option<T> {
    const SHAPE: Shape = T::SHAPE;
}

impl Setting for Vec<RingConfig> {
    const SHAPE: Shape = RingConfig::SHAPE.listed();
}

impl Setting for Vec<PartitionRingConfig> {
    const SHAPE: Shape = PartitionRingConfig::SHAPE.listed();
}

/// One key.
#[derive(Debug)]
pub struct KeySchema {
    /// The dotted key. `rings[].name` stands for that key in every ring.
    pub path: String,
    /// The accepted values.
    pub kind: Kind,
    /// The description shown to operators.
    pub(crate) meaning: &'static str,
}

/// Names of the top-level fields that are lists of sections.
pub const LISTS: [&str; 2] = ["rings", "partition_rings"];

const PORT_MAX: u64 = u16::MAX as u64;
const U32_MAX: u64 = u32::MAX as u64;

/// All keys in field order, which is also the order of the reference.
pub static KEYS: LazyLock<Vec<KeySchema>> = LazyLock::new(|| {
    let mut keys = Vec::new();
    collect("", super::Config::SHAPE, "", &mut keys);
    keys
});

fn collect(path: &str, shape: Shape, meaning: &'static str, into: &mut Vec<KeySchema>) {
    let (fields, path) = match shape {
        Shape::Value(kind) => {
            return into.push(KeySchema { path: path.to_owned(), kind, meaning: meaning.trim_start() });
        }
        Shape::Section(fields) => (fields, path.to_owned()),
        Shape::List(fields) => (fields, format!("{path}[]")),
    };
    for field in fields {
        let path = if path.is_empty() { field.name.to_owned() } else { format!("{path}.{}", field.name) };
        collect(&path, field.shape, field.meaning, into);
    }
}

/// Returns the key with this normalised name.
pub fn find(path: &str) -> Option<&'static KeySchema> {
    KEYS.iter().find(|key| key.path == path)
}

/// Returns `true` if the path names a section.
pub(crate) fn is_section(path: &str) -> bool {
    KEYS.iter().any(|key| key.path.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')))
}

/// Returns the distinct names directly under a section. `""` is the root.
pub fn children(section: &str) -> Vec<&'static str> {
    let mut names = Vec::new();
    for key in KEYS.iter() {
        let rest = if section.is_empty() {
            Some(key.path.as_str())
        } else {
            key.path.strip_prefix(section).and_then(|rest| rest.strip_prefix('.'))
        };
        if let Some(name) = rest.and_then(|rest| rest.split('.').next()).map(|name| name.trim_end_matches("[]"))
            && !names.contains(&name)
        {
            names.push(name);
        }
    }
    names
}
