//! The layout of `ls` output: in columns if the terminal is wide enough, otherwise one name per line.

use std::io::{self, Write};

/// A directory's name and entries.
pub(super) type Directory = (String, Vec<String>);

/// Prints files, then directories. Directories get a heading if there is more than one item. `width` is the terminal
/// width, or `None` without a terminal.
pub(super) fn print(
    files: &[String],
    directories: &[Directory],
    width: Option<usize>,
    out: &mut dyn Write,
) -> io::Result<()> {
    print_names("", files, width, out)?;
    let has_titles = !files.is_empty() || directories.len() > 1;
    let mut is_first = files.is_empty();
    for (name, children) in directories {
        let mut title = String::new();
        if has_titles {
            title = format!("{}{name}:", if is_first { "" } else { "\n" });
            is_first = false;
        }
        print_names(&title, children, width, out)?;
    }
    Ok(())
}

fn print_names(title: &str, names: &[String], width: Option<usize>, out: &mut dyn Write) -> io::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    if !title.is_empty() {
        writeln!(out, "{title}")?;
    }
    let columns = Columns::fit(names, width);
    for line in 0..names.len().div_ceil(columns.widths.len()) {
        let mut text = String::new();
        for (column, width) in columns.widths.iter().enumerate() {
            let Some(name) = names.get(line + column * columns.names_per_column) else {
                continue;
            };
            text.push_str(name);
            if column + 1 < columns.widths.len() {
                let padding = width.saturating_sub(utf16_length(name));
                text.extend(std::iter::repeat_n(' ', padding));
            }
        }
        writeln!(out, "{text}")?;
    }
    Ok(())
}

struct Columns {
    /// The column widths, including the two spaces between columns.
    widths: Vec<usize>,
    names_per_column: usize,
}

impl Columns {
    /// Returns the layout with the most columns that fits `width` and leaves no column empty.
    fn fit(names: &[String], width: Option<usize>) -> Self {
        let columns_max = width.unwrap_or(0) / COLUMN_WIDTH_MIN;
        let layouts = (2..=columns_max).rev().map(|count| Self::new(names, count));
        let fits = |columns: &Self| {
            let total: usize = columns.widths.iter().sum();
            columns.widths.last().is_some_and(|last| *last != 0) && width.is_some_and(|width| total <= width)
        };
        layouts.into_iter().find(fits).unwrap_or_else(|| Self::new(names, 1))
    }

    fn new(names: &[String], count: usize) -> Self {
        let names_per_column = names.len().div_ceil(count).max(1);
        let mut widths = vec![0; count];
        for (chunk, width) in names.chunks(names_per_column).zip(&mut widths) {
            *width = chunk.iter().map(|name| utf16_length(name) + 2).max().unwrap_or(0);
        }
        Self {
            widths,
            names_per_column,
        }
    }
}

/// Returns the length in UTF-16 code units, as Java counts it.
fn utf16_length(text: &str) -> usize {
    text.encode_utf16().count()
}

const COLUMN_WIDTH_MIN: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_laid_out_in_columns() {
        let check = |names: &[&str], width: Option<usize>, expected: &str| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let mut out = Vec::new();
            print_names("", &names, width, &mut out).unwrap();
            assert_eq!(String::from_utf8(out).unwrap(), expected, "{names:?} {width:?}");
        };
        let names = &["abc", "def", "ghi", "jkl", "mno"];
        check(names, None, "abc\ndef\nghi\njkl\nmno\n");
        check(names, Some(3), "abc\ndef\nghi\njkl\nmno\n");
        check(names, Some(11), "abc  jkl\ndef  mno\nghi  \n");
        check(names, Some(15), "abc  ghi  mno\ndef  jkl  \n");
        check(names, Some(80), "abc  def  ghi  jkl  mno\n");
        check(&[], Some(80), "");
    }
}
