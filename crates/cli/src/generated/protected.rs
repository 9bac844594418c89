//! Adds the filter to the user's bootstrap, as the section `envoy` says.

use envoy_templates::snippet::Entries;
use envoy_yaml::File;
use idempotency_add_filter::{AdminSettings, Inserted, Insertion};
use idempotency_check::allowed_by_comments;
use idempotency_settings::{Completed, ConfigFile, EnvoySection};

use super::insertion::insert;
use super::store;
use crate::exit::Failure;

/// `notes` is the YAML that describes the store, and `allow` has the arguments of `--allow`.
pub fn add_filter(
    settings: &ConfigFile,
    section: &EnvoySection,
    completed: &Completed,
    bootstrap: &File,
    notes: &str,
    allow: &[String],
) -> Result<Inserted, Failure> {
    let mut allowed = allowed_by_comments(&settings.file.bytes);
    allowed.extend_from_slice(allow);

    let insertion = Insertion {
        filter: Entries {
            config: &completed.config,
            json: &completed.json,
            is_native: false,
            module: section.module_for_envoy(),
            skips_uncovered: false,
        },
        written_settings: settings.plugin.as_written(),
        store: store::for_envoy(section, &completed.config)?,
        store_notes: Some(notes),
        admin: AdminSettings {
            address: section.admin.as_ref(),
            has_layer: section.admin_layer,
        },
        listeners: &section.listeners,
        vouched: &section.vouch_for,
        allowed: &allowed,
    };
    insert(bootstrap, &insertion)
}
