//! An editable tree of ASN.1 elements, parsed by `bcder`.
//!
//! RustCrypto's types, which describe certificates and key stores, read only a strict subset of DER. Java reads more, so
//! input is loaded into this tree, normalized, and then decoded into those types.

use bcder::decode::{Content, DecodeError, Source};
use bcder::{Mode, Tag};
use der::DecodeOwned;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) tag: Tag,
    pub(crate) value: Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Primitive(Vec<u8>),
    Constructed(Vec<Element>),
}

/// The input is corrupt or in an unsupported format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is corrupt or in an unsupported format")]
pub(crate) struct Malformed;

impl From<der::Error> for Malformed {
    fn from(_: der::Error) -> Self {
        Self
    }
}

impl Element {
    /// Parses the first element of `bytes` as BER.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut remaining = bytes.len().min(ELEMENTS_MAX);
        let parsed = Mode::Ber.decode(bytes, |outer| {
            outer.take_value(|tag, content| Self::read(tag, content, DEPTH_MAX, &mut remaining))
        });
        parsed.map_err(|_| Malformed)
    }

    fn read<S: Source>(
        tag: Tag,
        content: &mut Content<'_, S>,
        depth: usize,
        remaining: &mut usize,
    ) -> Result<Self, DecodeError<S::Error>> {
        if depth == 0 || *remaining == 0 {
            return Err(content.content_err("too many elements"));
        }
        *remaining -= 1;
        let value = match content {
            Content::Primitive(primitive) => {
                let bytes = primitive.slice_all()?.to_vec();
                primitive.skip_all()?;
                Value::Primitive(bytes)
            }
            Content::Constructed(constructed) => {
                let mut children = Vec::new();
                while let Some(child) =
                    constructed.take_opt_value(|tag, content| Self::read(tag, content, depth - 1, remaining))?
                {
                    children.push(child);
                }
                Value::Constructed(children)
            }
        };
        Ok(Self { tag, value })
    }

    pub(crate) fn primitive(tag: Tag, bytes: impl Into<Vec<u8>>) -> Self {
        let value = Value::Primitive(bytes.into());
        Self { tag, value }
    }

    /// Returns the nested elements. A primitive element has none.
    pub(crate) fn children(&self) -> &[Self] {
        match &self.value {
            Value::Primitive(_) => &[],
            Value::Constructed(children) => children,
        }
    }

    pub(crate) fn child(&self, index: usize) -> Result<&Self, Malformed> {
        self.children().get(index).ok_or(Malformed)
    }

    pub(crate) fn children_mut(&mut self) -> Result<&mut Vec<Self>, Malformed> {
        match &mut self.value {
            Value::Primitive(_) => Err(Malformed),
            Value::Constructed(children) => Ok(children),
        }
    }

    pub(crate) fn child_mut(&mut self, index: usize) -> Result<&mut Self, Malformed> {
        self.children_mut()?.get_mut(index).ok_or(Malformed)
    }

    /// Returns the first nested element that has `tag`.
    pub(crate) fn find(&self, tag: Tag) -> Option<&Self> {
        self.children().iter().find(|child| child.tag == tag)
    }

    /// Returns the content of a primitive element.
    pub(crate) fn bytes(&self) -> Result<&[u8], Malformed> {
        match &self.value {
            Value::Primitive(bytes) => Ok(bytes),
            Value::Constructed(_) => Err(Malformed),
        }
    }

    /// Calls `edit` for every element, children before their parent.
    pub(crate) fn edit_all(&mut self, edit: &impl Fn(&mut Self)) {
        if let Value::Constructed(children) = &mut self.value {
            children.iter_mut().for_each(|child| child.edit_all(edit));
        }
        edit(self);
    }

    /// Encodes the element with definite, minimal lengths.
    pub(crate) fn to_der(&self) -> Vec<u8> {
        let content = match &self.value {
            Value::Primitive(bytes) => bytes.clone(),
            Value::Constructed(children) => children.iter().map(Self::to_der).collect::<Vec<_>>().concat(),
        };
        let mut encoded = Vec::with_capacity(content.len() + 8);
        // Writing to a vector cannot fail.
        let _ = bcder::encode::write_header(&mut encoded, self.tag, self.bytes().is_err(), content.len());
        encoded.extend(content);
        encoded
    }

    pub(crate) fn decode<T: DecodeOwned>(&self) -> Result<T, Malformed> {
        Ok(T::from_der(&self.to_der())?)
    }
}

const DEPTH_MAX: usize = 32;
/// The maximum number of elements, which limits a tree to about 10 MB. A trust store needs about 15 elements for each
/// certificate.
const ELEMENTS_MAX: usize = 100_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ber_lengths_are_normalized_and_checked() {
        let check = |bytes: &[u8], expected: Option<&[u8]>| {
            let encoded = Element::parse(bytes).ok().map(|element| element.to_der());
            assert_eq!(encoded.as_deref(), expected, "{bytes:02x?}");
        };
        check(&[4, 0x81, 1, 7], Some(&[4, 1, 7]));
        check(&[0x30, 0x80, 4, 1, 7, 0, 0], Some(&[0x30, 3, 4, 1, 7]));
        check(&[4, 3, 7, 8], None);
        check(&[4, 0x84, 0xff, 0xff, 0xff, 0xff, 1], None);
        check(&[0x30, 0x84, 0xff, 0xff, 0xff, 0xff, 5, 0], None);
        check(&[4, 0x88, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1], None);
        check(&[4, 0x80, 0, 0], None);
        check(&[], None);
    }

    #[test]
    fn depth_and_element_count_are_limited() {
        let nested = |depth: usize| [[0x30, 0x80].repeat(depth), [0, 0].repeat(depth)].concat();
        assert!(Element::parse(&nested(DEPTH_MAX)).is_ok());
        assert_eq!(Element::parse(&nested(100_000)), Err(Malformed));
        let wide = [vec![0x30, 0x80], [5, 0].repeat(ELEMENTS_MAX), vec![0, 0]].concat();
        assert_eq!(Element::parse(&wide), Err(Malformed));
    }
}
