//! Removes the keys that the `object_store` crate cannot represent, such as `a//b`, from the pages of a listing.
//!
//! The library fails a whole page for one such key, and strips slashes from the ends of others. Klamm never writes these keys.

use bytes::Bytes;
use hyper::Uri;
use object_store::path::Path;

/// The format of the response to a list request.
pub(crate) struct Listing {
    /// The tags that open an object, and that close it.
    object_tags: [&'static str; 2],
    key_tag: &'static str,
    /// Whether the requested prefix starts with a slash.
    is_rooted: bool,
}

impl Listing {
    /// Returns `None` for any other request.
    pub(crate) fn of_request(uri: &Uri) -> Option<Self> {
        let query = uri.query()?;
        let has = |start: &str| query.split('&').any(|parameter| parameter.starts_with(start));
        let (object_tags, key_tag) = if has("list-type=2") {
            (["<Contents>", "</Contents>"], "<Key")
        } else if has("comp=list") {
            (["<Blob>", "</Blob>"], "<Name")
        } else {
            return None;
        };
        Some(Self {
            object_tags,
            key_tag,
            is_rooted: has("prefix=%2F"),
        })
    }

    /// Returns the page without the foreign keys. XML escapes `<` in text, so no key contains a tag.
    pub(crate) fn filter(&self, page: Bytes) -> Bytes {
        let [open, close] = self.object_tags;
        let mut kept = String::with_capacity(page.len());
        for piece in String::from_utf8_lossy(&page).split_inclusive(close) {
            kept += match piece.split_once(open) {
                Some((before, object)) if object.ends_with(close) && self.is_foreign(object) => before,
                _ => piece,
            };
        }
        kept.into()
    }

    /// An object in an unexpected format is not foreign, so that the listing fails instead of omitting it.
    fn is_foreign(&self, object: &str) -> bool {
        let text = object
            .split_once(self.key_tag)
            .and_then(|(_, rest)| rest.split_once('>')?.1.split_once("</"));
        text.is_some_and(|(escaped, _)| {
            let Ok(key) = quick_xml::escape::unescape(escaped) else {
                return true;
            };
            let relative = key.strip_prefix('/').filter(|_| self.is_rooted).unwrap_or(&key);
            !Path::parse(relative).is_ok_and(|path| path.as_ref() == relative)
        })
    }
}
