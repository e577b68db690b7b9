//! The tables of the group tools: left-aligned columns that are separated by one space.

use crate::failure::Outcome;
use crate::group_command::{column_width, format_row};
use crate::terminal::Terminal;

/// A table that is defined column by column. As in Kafka's tools, a heading never widens its column, and a cell that is
/// too long shifts the rest of its line.
pub(crate) struct GroupTable<'a, R> {
    rows: &'a [R],
    columns: Vec<Column>,
}

struct Column {
    heading: &'static str,
    width: usize,
    /// One cell for each row of the table.
    cells: Vec<String>,
}

impl<'a, R> GroupTable<'a, R> {
    pub(crate) fn new(rows: &'a [R]) -> Self {
        Self {
            rows,
            columns: Vec::new(),
        }
    }

    /// Adds a column that is padded to `width`.
    pub(crate) fn fixed<T: ToString>(mut self, heading: &'static str, width: usize, cell: impl Fn(&'a R) -> T) -> Self {
        let cells = self.rows.iter().map(|row| cell(row).to_string()).collect();
        self.columns.push(Column { heading, width, cells });
        self
    }

    /// Adds a column that has the [`column_width`] of its cells.
    pub(crate) fn fitted(self, heading: &'static str, cell: impl Fn(&'a R) -> &'a str) -> Self {
        let width = column_width(self.rows.iter().map(&cell));
        self.fixed(heading, width, cell)
    }

    /// Adds a column whose width is the length in bytes of its longest cell, but at least `minimum`.
    pub(crate) fn at_least<T: ToString>(
        self,
        heading: &'static str,
        minimum: usize,
        cell: impl Fn(&'a R) -> T,
    ) -> Self {
        let lengths = self.rows.iter().map(|row| cell(row).to_string().len());
        let width = lengths.fold(minimum, usize::max);
        self.fixed(heading, width, cell)
    }

    /// Keeps the last added column only if `is_shown`.
    pub(crate) fn only_if(mut self, is_shown: bool) -> Self {
        if !is_shown {
            self.columns.pop();
        }
        self
    }

    /// Prints the headings, even if there are no rows, and then the rows.
    pub(crate) fn print(&self, terminal: &mut Terminal<'_>) -> Outcome {
        let headings = self.columns.iter().map(|column| (column.heading, column.width));
        terminal.line(format_row(&Vec::from_iter(headings)))?;
        for row in 0..self.rows.len() {
            let columns = self.columns.iter();
            let cells = columns.map(|column| (column.cells[row].as_str(), column.width));
            terminal.line(format_row(&Vec::from_iter(cells)))?;
        }
        Ok(())
    }
}
