//! A table of sums with a bounded number of rows.
//!
//! A full table drops its smaller half. A dropped row starts again from zero, so a row may lack a part that was small when
//! it was dropped. The total is always exact.

use std::collections::HashMap;

/// How many rows a table holds.
const ROWS_MAX: usize = 1 << 15;

/// The sums of one row.
pub(crate) trait Figures: Clone + Default {
    fn add(&mut self, other: &Self);

    /// The sums by which a row can be large.
    fn measures(&self) -> [u64; 3];
}

#[derive(Default)]
pub(crate) struct Tally<F> {
    rows: HashMap<Box<[u8]>, F>,
    pub(crate) total: F,
    /// Whether rows were dropped.
    pub(crate) is_approximate: bool,
}

impl<F: Figures> Tally<F> {
    /// Adds figures to the total and to each of these rows.
    pub(crate) fn add<'a>(&mut self, names: impl IntoIterator<Item = &'a [u8]>, figures: &F) {
        self.total.add(figures);
        names.into_iter().for_each(|name| self.add_row(name, figures));
    }

    /// Adds figures to one row, but not to the total.
    pub(crate) fn add_row(&mut self, name: &[u8], figures: &F) {
        if let Some(row) = self.rows.get_mut(name) {
            return row.add(figures);
        }
        if self.rows.len() == ROWS_MAX {
            let kept = self.take_largest(ROWS_MAX / 2);
            self.rows.extend(kept);
            self.is_approximate = true;
        }
        self.rows.insert(name.into(), figures.clone());
    }

    /// Empties the table. Returns, in no order, the rows that have the largest share of any measure.
    pub(crate) fn take_largest(&mut self, count: usize) -> Vec<(Box<[u8]>, F)> {
        let totals = self.total.measures();
        let share = |row: &F| {
            let shares = row.measures().into_iter().zip(totals);
            shares.map(|(part, total)| part as f64 / total.max(1) as f64).fold(0.0, f64::max)
        };
        let mut rows = Vec::from_iter(self.rows.drain().map(|row| (share(&row.1), row)));
        if rows.len() > count {
            rows.select_nth_unstable_by(count, |a, b| b.0.total_cmp(&a.0));
        }
        rows.into_iter().take(count).map(|(_, row)| row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Figures for [u64; 3] {
        fn add(&mut self, other: &Self) {
            self.iter_mut().zip(other).for_each(|(sum, more)| *sum += more);
        }

        fn measures(&self) -> [u64; 3] {
            *self
        }
    }

    #[test]
    fn a_full_table_keeps_the_rows_that_are_large_by_any_measure() {
        let mut tally = Tally::<[u64; 3]>::default();
        let count = 3 * ROWS_MAX as u64;
        tally.add([&b"heavy"[..]], &[1, 1 << 30, 0]);
        for number in 0..count {
            tally.add([&number.to_be_bytes()[..]], &[1, 1, 0]);
            tally.add([&b"frequent"[..]], &[1, 0, 0]);
            assert!(tally.rows.len() <= ROWS_MAX);
        }
        assert_eq!((tally.total, tally.is_approximate), ([2 * count + 1, (1 << 30) + count, 0], true));
        let mut largest = tally.take_largest(2);
        largest.sort();
        assert_eq!(
            largest,
            [(b"frequent"[..].into(), [count, 0, 0]), (b"heavy"[..].into(), [1, 1 << 30, 0])]
        );
    }
}
