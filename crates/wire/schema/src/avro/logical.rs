//! Avro's logical types. The specification requires that an unknown or invalid one is ignored.

use super::model::{Kind, Primitive};
use crate::dates::DateType;
use crate::json_text::Object;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogicalType {
    Decimal { precision: i32, scale: i32 },
    BigDecimal,
    Duration,
    Date(DateType),
    Uuid,
}

impl LogicalType {
    pub(super) fn parse(kind: &Kind, properties: &Object) -> Option<Self> {
        match (properties.get("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Primitive(Primitive::Bytes)) => Self::parse_decimal(properties, i32::MAX),
            ("decimal", Kind::Fixed(size)) => {
                let magnitude_bits = 8.0 * *size as f64 - 1.0;
                Self::parse_decimal(properties, (magnitude_bits * std::f64::consts::LOG10_2) as i32)
            }
            ("big-decimal", Kind::Primitive(Primitive::Bytes)) => Some(Self::BigDecimal),
            ("duration", Kind::Fixed(12)) => Some(Self::Duration),
            ("uuid", Kind::Primitive(Primitive::String) | Kind::Fixed(16)) => Some(Self::Uuid),
            ("time-millis", Kind::Primitive(Primitive::Int)) => Some(Self::Date(DateType::Time(1_000_000))),
            ("time-micros", Kind::Primitive(Primitive::Long)) => Some(Self::Date(DateType::Time(1000))),
            ("date", Kind::Primitive(Primitive::Int)) => Some(Self::Date(DateType::Date)),
            (name, Kind::Primitive(Primitive::Long)) => {
                let local_name = name.strip_prefix("local-");
                let unit_nanos = match local_name.unwrap_or(name) {
                    "timestamp-millis" => 1_000_000,
                    "timestamp-micros" => 1000,
                    "timestamp-nanos" => 1,
                    _ => return None,
                };
                Some(Self::Date(match local_name {
                    Some(_) => DateType::LocalTimestamp(unit_nanos),
                    None => DateType::Timestamp(unit_nanos),
                }))
            }
            _ => None,
        }
    }

    /// Returns the properties that normalization puts before all others.
    pub(super) fn leading_properties(self) -> &'static [&'static str] {
        match self {
            Self::Decimal { scale: 0, .. } => &["logicalType", "precision"],
            Self::Decimal { .. } => &["logicalType", "precision", "scale"],
            _ => &["logicalType"],
        }
    }

    fn parse_decimal(properties: &Object, precision_max: i32) -> Option<Self> {
        let integer = |key: &str| {
            properties
                .get(key)
                .map_or(Some(0), |value| value.as_number()?.parse().ok())
        };
        let precision = integer("precision").filter(|precision| (1..=precision_max).contains(precision))?;
        let scale = integer("scale").filter(|scale| (0..=precision).contains(scale))?;
        Some(Self::Decimal { precision, scale })
    }
}

/// The three little-endian 32-bit numbers of a `duration`.
pub(super) const DURATION_UNITS: [&str; 3] = ["months", "days", "milliseconds"];
