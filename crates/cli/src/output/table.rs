//! Aligned tables.

use std::fmt::Display;

use unicode_width::UnicodeWidthStr;

use super::style::{Colour, Style};

/// The alignment of a column.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Align {
    Left,
    Right,
}

/// The text of a cell, with an optional colour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cell {
    text: String,
    colour: Option<Colour>,
}

impl Cell {
    /// Creates a cell with a colour.
    pub(crate) fn coloured(text: impl Into<String>, colour: Colour) -> Self {
        Self { text: text.into(), colour: Some(colour) }
    }

    fn width(&self) -> usize {
        self.text.width()
    }

    /// Returns the text for a column of `width`: escape sequences do not count.
    fn render(&self, style: Style, align: Align, width: usize) -> String {
        let painted = match self.colour {
            Some(colour) => style.paint(&self.text, colour),
            None => self.text.clone(),
        };
        let blanks = " ".repeat(width - self.width());
        match align {
            Align::Left => painted + &blanks,
            Align::Right => blanks + &painted,
        }
    }
}

impl<T: Display> From<T> for Cell {
    fn from(value: T) -> Self {
        Self { text: value.to_string(), colour: None }
    }
}

/// A table whose columns are as wide as their widest cells, two spaces apart.
#[derive(Debug)]
pub(crate) struct Table<R> {
    rows: Vec<R>,
    /// The cells of each column, the heading first.
    columns: Vec<(Align, Vec<Cell>)>,
}

impl<R: Copy> Table<R> {
    /// Creates a table with one row for each item, and no columns yet.
    pub(crate) fn of(rows: impl IntoIterator<Item = R>) -> Self {
        Self { rows: rows.into_iter().collect(), columns: Vec::new() }
    }

    /// Adds a left-aligned column. `cell` returns its content for a row.
    pub(crate) fn left<C: Into<Cell>>(self, heading: &str, cell: impl Fn(R) -> C) -> Self {
        self.column(Align::Left, heading, &|row| cell(row).into())
    }

    /// Adds a right-aligned column. `cell` returns its content for a row.
    pub(crate) fn right<C: Into<Cell>>(self, heading: &str, cell: impl Fn(R) -> C) -> Self {
        self.column(Align::Right, heading, &|row| cell(row).into())
    }

    fn column(mut self, align: Align, heading: &str, cell: &dyn Fn(R) -> Cell) -> Self {
        let mut cells = vec![Cell::coloured(heading, Colour::Bold)];
        cells.extend(self.rows.iter().copied().map(cell));
        self.columns.push((align, cells));
        self
    }

    /// Returns the table as lines, the headings first.
    pub(crate) fn render(&self, style: Style) -> String {
        let mut lines = vec![Vec::new(); 1 + self.rows.len()];
        for (align, cells) in &self.columns {
            let width = cells.iter().map(Cell::width).max().unwrap_or_default();
            for (line, cell) in lines.iter_mut().zip(cells) {
                line.push(cell.render(style, *align, width));
            }
        }
        lines.iter().map(|cells| cells.join("  ").trim_end().to_owned() + "\n").collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_lines_end_without_blanks() {
        let table = Table::of([("a", 5461, "active"), ("Grüße:7001", 0, "")])
            .left("NODE", |row| row.0)
            .right("SLOTS", |row| row.1)
            .left("STATE", |row| row.2);
        assert_eq!(
            table.render(Style::PLAIN),
            "NODE        SLOTS  STATE\n\
             a            5461  active\n\
             Grüße:7001      0\n"
        );
    }

    #[test]
    fn a_wide_character_takes_two_columns() {
        let table = Table::of(["商品", "user"]).left("KEY", |it| it).right("N", |_| 1);
        assert_eq!(table.render(Style::PLAIN), "KEY   N\n商品  1\nuser  1\n");
    }

    #[test]
    fn colours_change_no_width() {
        let rows = [(Cell::coloured("1", Colour::Red), "x"), (Cell::from("22"), "y")];
        let table = Table::of(&rows).right("A", |row| row.0.clone()).left("B", |row| row.1);
        assert_eq!(
            table.render(Style::RICH),
            " \x1b[1mA\x1b[0m  \x1b[1mB\x1b[0m\n \x1b[31m1\x1b[0m  x\n22  y\n"
        );
    }
}
