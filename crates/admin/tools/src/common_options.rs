//! The options that several tools define identically.

use crate::options::{Opt, flag, integer, long, text};

// Connections.
pub(crate) const REQUIRED_BOOTSTRAP_SERVER: Opt = text(
    "bootstrap-server",
    "server to connect to",
    "REQUIRED: The brokers to connect to.",
);
pub(crate) const ADMIN_CONFIG: Opt = text(
    "command-config",
    "command config property file",
    "A properties file for the admin client.",
);

pub(crate) const COMMAND_CONFIG: Opt = text(
    "command-config",
    "config file",
    "A properties file for the admin client.",
);

// Console consumers.
pub(crate) const INCLUDE: Opt = text(
    "include",
    "Java regex (String)",
    "Topics to consume, as a regular expression.",
);
pub(crate) const CONSUMER_PROPERTY: Opt = text(
    "consumer-property",
    "consumer_prop",
    "Deprecated: use --command-property.",
);
pub(crate) const CONSOLE_COMMAND_PROPERTY: Opt = text(
    "command-property",
    "consumer_prop",
    "A consumer property, as key=value.",
);
pub(crate) const FORMATTER: Opt = text(
    "formatter",
    "class",
    "The formatter. (default: org.apache.kafka.tools.consumer.DefaultMessageFormatter)",
);
pub(crate) const FORMATTER_CONFIG: Opt = text(
    "formatter-config",
    "config file",
    "A properties file for the formatter.",
);
pub(crate) const MAX_MESSAGES: Opt = integer(
    "max-messages",
    "num_messages",
    "The number of records to consume before exiting. Unlimited by default.",
);
pub(crate) const KEY_DESERIALIZER: Opt = text(
    "key-deserializer",
    "deserializer for keys",
    "The deserializer class for keys.",
);
pub(crate) const VALUE_DESERIALIZER: Opt = text(
    "value-deserializer",
    "deserializer for values",
    "The deserializer class for values.",
);

// Consumer performance tests.
pub(crate) const PERF_COMMAND_PROPERTY: Opt = text(
    "command-property",
    "prop1=val1",
    "A consumer property, as key=value. Overrides the properties file.",
);
pub(crate) const SOCKET_BUFFER_SIZE: Opt = integer(
    "socket-buffer-size",
    "size",
    "Accepted for compatibility and ignored: the operating system sizes the socket buffers.",
);
pub(crate) const DATE_FORMAT: Opt = text(
    "date-format",
    "date format",
    "The date format, as a java.text.SimpleDateFormat pattern. (default: yyyy-MM-dd HH:mm:ss:SSS)",
);

// Offset resets.
pub(crate) const TO_OFFSET: Opt = long("to-offset", "offset", "Reset to this offset.");
pub(crate) const FROM_FILE: Opt = text(
    "from-file",
    "path to CSV file",
    "Reset to the offsets in this CSV file.",
);
pub(crate) const TO_DATETIME: Opt = text(
    "to-datetime",
    "datetime",
    "Reset to the offset at this date and time. Format: 'YYYY-MM-DDThh:mm:ss.sss'",
);
pub(crate) const BY_DURATION: Opt = text(
    "by-duration",
    "duration",
    "Reset to the offset at this duration before the current time. Format: 'PnDTnHnMnS'",
);
pub(crate) const TO_EARLIEST: Opt = flag("to-earliest", "Reset to the earliest offset.");
pub(crate) const TO_LATEST: Opt = flag("to-latest", "Reset to the latest offset.");
pub(crate) const TO_CURRENT: Opt = flag("to-current", "Reset to the current offset.");
pub(crate) const SHIFT_BY: Opt = long(
    "shift-by",
    "number-of-offsets",
    "Reset to the current offset plus this number, which may be negative.",
);
