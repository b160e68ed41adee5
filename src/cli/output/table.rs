//! Tables for people.

use crate::cli::output::escape;

/// Aligns rows below a header. The cells may hold users' text, and the last column is never padded.
pub(in crate::cli) fn table<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    align(header.map(str::to_owned).into(), rows.into_iter().map(Vec::from).collect())
}

/// As [`table`], for columns that vary. Each row must be as long as the header.
pub(in crate::cli) fn align(header: Vec<String>, mut rows: Vec<Vec<String>>) -> String {
    rows.iter_mut().flatten().for_each(|cell| *cell = escape::line(&cell));
    rows.insert(0, header);
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths = Vec::from_iter((0..rows[0].len()).map(width));
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}  "));
        cells.collect::<String>().trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

/// A number of bytes, such as `1.50 MiB`.
pub(in crate::cli) fn size(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}
