//! Follows the state of mirrors in a node's metadata images, and parses only the names that have changed.

use std::sync::Arc;

use imbl::OrdMap;
use klamm_config::keys::MIRROR_STATE_PREFIX;
use klamm_metadata::{ConfigResource, MetadataImage};
use klamm_mirror::StoredState;

#[derive(Clone, Debug, Default)]
pub struct MirrorStateReader {
    /// The cluster-wide dynamic configs of the last image. Later images share this map until it changes.
    configs: OrdMap<String, String>,
    state: Arc<StoredState>,
}

impl MirrorStateReader {
    /// Applies an image, and returns whether the state changed. Images may be skipped.
    pub fn update(&mut self, image: &MetadataImage) -> bool {
        let next = image.configs.resources.get(&ConfigResource::default_broker());
        if next.map_or(self.configs.is_empty(), |next| next.ptr_eq(&self.configs)) {
            return false;
        }
        let previous = std::mem::replace(&mut self.configs, next.cloned().unwrap_or_default());
        let mut is_changed = false;
        for key in difference(&previous, &self.configs) {
            Arc::make_mut(&mut self.state).remove_key(key);
            is_changed = true;
        }
        for key in difference(&self.configs, &previous) {
            Arc::make_mut(&mut self.state).insert_key(key);
            is_changed = true;
        }
        is_changed
    }

    pub fn state(&self) -> &Arc<StoredState> {
        &self.state
    }
}

/// Returns the names of mirror state that are in `configs` but not in `other`.
fn difference<'a>(
    configs: &'a OrdMap<String, String>,
    other: &OrdMap<String, String>,
) -> impl Iterator<Item = &'a String> {
    configs
        .keys()
        .filter(|key| key.starts_with(MIRROR_STATE_PREFIX) && !other.contains_key(*key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_follows_the_image_and_ignores_other_configs() {
        let first = "klamm.mirror.state.closed.1";
        let second = "klamm.mirror.state.closed.2";
        let mut reader = MirrorStateReader::default();
        for (keys, is_changed) in [
            (&["log.retention.ms"][..], false),
            (&[first], true),
            (&[first, "log.retention.ms"], false),
            (&[second], true),
        ] {
            let mut image = MetadataImage::default();
            let configs = keys.iter().map(|key| (key.to_string(), "true".to_owned()));
            image
                .configs
                .resources
                .insert(ConfigResource::default_broker(), configs.collect());
            assert_eq!(reader.update(&image), is_changed, "{keys:?}");
            assert_eq!(**reader.state(), StoredState::from_keys(keys.iter().copied()));
            assert!(!reader.update(&image));
        }
        assert!(reader.update(&MetadataImage::default()) && reader.state().is_empty());
    }
}
