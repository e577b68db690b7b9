//! The types that Confluent's registry provides itself, so that serializers register no references for their files.

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, ReflectMessage};

use super::descriptor_reader::convert_to_text;
use super::linker::LinkedTypes;
use super::model::File;
use super::source::parse_text;
use super::symbols::Symbols;
use crate::Budget;

/// Returns the built-in declarations if they may contain `full_name`. They are parsed on first use.
pub(super) fn symbols_for(full_name: &str) -> Option<&'static Symbols<'static>> {
    (full_name.starts_with("google.") || full_name.starts_with("confluent.")).then(|| &*SYMBOLS)
}

/// The built-in types, in which `descriptor.proto` has the options of `confluent/meta.proto`.
pub(super) static TYPES: LazyLock<LinkedTypes> =
    LazyLock::new(|| LinkedTypes::link(&SYMBOLS).expect("the built-in types are valid"));

static SYMBOLS: LazyLock<Symbols<'static>> = LazyLock::new(|| Symbols::new(&*FILES));

static FILES: LazyLock<Vec<File>> = LazyLock::new(|| {
    // The global pool contains the files in `google/protobuf`.
    let pool = DescriptorPool::global();
    let well_known = pool
        .file_descriptor_protos()
        .map(|file| convert_to_text(&file.transcode_to_dynamic()));
    let texts = well_known.chain(SOURCES.map(|source| Ok(format!("syntax = 'proto3'; {source}"))));
    let files: Result<_, _> = texts.map(|text| parse_text(&text?, &mut Budget::default())).collect();
    files.expect("the built-in files are valid")
});

const SOURCES: [&str; 3] = [
    // `params` is a map. The equivalent list keeps the order of its entries, which the stored text shows.
    "package confluent;
    message Meta {
        string doc = 1; repeated ParamsEntry params = 2; repeated string tags = 3;
        message ParamsEntry { optional string key = 1; optional string value = 2; }
    }
    extend google.protobuf.FileOptions { Meta file_meta = 1088; }
    extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
    extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
    extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
    extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }",
    "package confluent.type;
    message Decimal { bytes value = 1; uint32 precision = 2; int32 scale = 3; }
    message Variant { bytes metadata = 1; bytes value = 2; }",
    "package google.type;
    enum CalendarPeriod {
        CALENDAR_PERIOD_UNSPECIFIED = 0; DAY = 1; WEEK = 2; FORTNIGHT = 3; MONTH = 4; QUARTER = 5; HALF = 6; YEAR = 7;
    }
    message Color { float red = 1; float green = 2; float blue = 3; google.protobuf.FloatValue alpha = 4; }
    message Date { int32 year = 1; int32 month = 2; int32 day = 3; }
    message DateTime {
        int32 year = 1; int32 month = 2; int32 day = 3; int32 hours = 4; int32 minutes = 5; int32 seconds = 6;
        int32 nanos = 7; oneof time_offset { google.protobuf.Duration utc_offset = 8; TimeZone time_zone = 9; }
    }
    enum DayOfWeek {
        DAY_OF_WEEK_UNSPECIFIED = 0; MONDAY = 1; TUESDAY = 2; WEDNESDAY = 3; THURSDAY = 4; FRIDAY = 5; SATURDAY = 6;
        SUNDAY = 7;
    }
    message Decimal { string value = 1; }
    message Expr { string expression = 1; string title = 2; string description = 3; string location = 4; }
    message Fraction { int64 numerator = 1; int64 denominator = 2; }
    message Interval { google.protobuf.Timestamp start_time = 1; google.protobuf.Timestamp end_time = 2; }
    message LatLng { double latitude = 1; double longitude = 2; }
    message Money { string currency_code = 1; int64 units = 2; int32 nanos = 3; }
    enum Month {
        MONTH_UNSPECIFIED = 0; JANUARY = 1; FEBRUARY = 2; MARCH = 3; APRIL = 4; MAY = 5; JUNE = 6; JULY = 7;
        AUGUST = 8; SEPTEMBER = 9; OCTOBER = 10; NOVEMBER = 11; DECEMBER = 12;
    }
    message PhoneNumber {
        oneof kind { string e164_number = 1; ShortCode short_code = 2; }
        string extension = 3;
        message ShortCode { string region_code = 1; string number = 2; }
    }
    message PostalAddress {
        int32 revision = 1; string region_code = 2; string language_code = 3; string postal_code = 4;
        string sorting_code = 5; string administrative_area = 6; string locality = 7; string sublocality = 8;
        repeated string address_lines = 9; repeated string recipients = 10; string organization = 11;
    }
    message Quaternion { double x = 1; double y = 2; double z = 3; double w = 4; }
    message TimeOfDay { int32 hours = 1; int32 minutes = 2; int32 seconds = 3; int32 nanos = 4; }
    message TimeZone { string id = 1; string version = 2; }",
];
