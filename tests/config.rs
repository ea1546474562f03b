//! Tests of loading and validating configuration, and of the certificate files that it names.

mod certificates;
mod convert;
mod gossip_protection;
mod loading;
mod protections;
mod yaml_files;
