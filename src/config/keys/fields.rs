//! Reads keys into the fields that their declarations bind, and copies the reloadable ones.

use super::{Key, Reload};
use crate::config::error::ConfigError;
use crate::config::section::{Reader, Section};

/// Keys that are declared together, and the fields of the settings `S` that they set.
pub(in crate::config) struct Keys<S: 'static> {
    /// The name of their section, or of the first one if several sections share them.
    pub(in crate::config) section: &'static str,
    pub(super) declared: &'static [Key],
    pub(super) fields: &'static [Field<S>],
}

/// The field that one key sets. Function pointers let fields of different types share one table.
pub(super) struct Field<S> {
    pub(super) key: &'static str,
    /// Takes the key from a section, and stores its value in the field.
    pub(super) read: fn(&mut Section, &'static str, &mut S) -> Result<(), ConfigError>,
    /// Copies the field from the second settings to the first.
    pub(super) copy: fn(&mut S, &S),
}

impl<S> Keys<S> {
    /// Reads every key that binds a field, in the order of declaration. The other keys stay in the section.
    pub(in crate::config) fn read(&self, section: &mut Section, settings: &mut S) -> Result<(), ConfigError> {
        for field in self.fields {
            (field.read)(section, field.key, settings)?;
        }
        Ok(())
    }

    /// Reads and closes a top-level section in which every key binds a field.
    pub(in crate::config) fn read_section(
        &self,
        reader: &mut Reader,
        settings: &mut S,
    ) -> Result<(), ConfigError> {
        let mut section = reader.section(self.section)?;
        self.read(&mut section, settings)?;
        reader.close(section);
        Ok(())
    }

    /// Copies the fields of the keys that a reload always applies.
    pub(in crate::config) fn copy_reloadable(&self, own: &mut S, new: &S) {
        let section = super::section(self.section);
        for field in self.fields {
            let declared = section.and_then(|section| section.key(field.key));
            if declared.is_some_and(|declared| declared.reload() == Reload::Always) {
                (field.copy)(own, new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::config::keys::limits::RETAINED;

    #[test]
    fn only_the_fields_of_reloadable_keys_are_copied() {
        let before = flockmq_broker::Settings::default();
        let mut new = before.clone();
        new.retained.bytes_max += 1;
        new.retained.memory_max += 1;
        let mut own = before.clone();
        RETAINED.copy_reloadable(&mut own, &new);
        assert_eq!(own.retained.bytes_max, new.retained.bytes_max);
        assert_eq!(own.retained.memory_max, before.retained.memory_max);
    }
}
