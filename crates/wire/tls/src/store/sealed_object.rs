//! Skips a secret key in a JCEKS store.
//!
//! The entry is a serialized Java `SealedObject` without a length prefix. Its fields are byte arrays and strings, so only
//! that part of the serialization protocol is recognized. No object is ever instantiated.

use super::fields::Fields;
use crate::asn1::Malformed;

pub(super) fn skip(fields: &mut Fields<'_>) -> Result<(), Malformed> {
    if fields.array()? != STREAM_HEADER || fields.u8()? != OBJECT {
        return Err(Malformed);
    }
    for _ in 0..skip_class(fields)? {
        match fields.u8()? {
            ARRAY => {
                skip_class(fields)?;
                fields.bytes()?;
            }
            kind => skip_string(kind, fields)?,
        }
    }
    Ok(())
}

/// Skips the descriptors of a class and its superclasses. Returns the number of fields that they declare.
fn skip_class(fields: &mut Fields<'_>) -> Result<usize, Malformed> {
    let mut count = 0;
    loop {
        match fields.u8()? {
            NULL => return Ok(count),
            REFERENCE => return fields.u32().map(|_| count),
            CLASS => {}
            _ => return Err(Malformed),
        }
        let _name = fields.text()?;
        let _version_and_flags = fields.take(9)?;
        for _ in 0..fields.u16()? {
            if !matches!(fields.u8()?, b'[' | b'L') {
                return Err(Malformed);
            }
            let _name = fields.text()?;
            skip_string(fields.u8()?, fields)?;
            count += 1;
        }
        if fields.u8()? != END_OF_ANNOTATIONS {
            return Err(Malformed);
        }
    }
}

fn skip_string(kind: u8, fields: &mut Fields<'_>) -> Result<(), Malformed> {
    match kind {
        NULL => Ok(()),
        REFERENCE => fields.u32().map(drop),
        STRING => fields.text().map(drop),
        _ => Err(Malformed),
    }
}

const STREAM_HEADER: [u8; 4] = [0xac, 0xed, 0, 5];
const NULL: u8 = 0x70;
const REFERENCE: u8 = 0x71;
const CLASS: u8 = 0x72;
const OBJECT: u8 = 0x73;
const STRING: u8 = 0x74;
const ARRAY: u8 = 0x75;
const END_OF_ANNOTATIONS: u8 = 0x78;
