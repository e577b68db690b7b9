//! The schema registry client of the console and the tools.
