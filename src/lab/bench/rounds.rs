//! Repeated measurements: the order in which systems take turns, and the median and range of their results.

use serde::Serialize;

/// The positions of the systems in the order of a round. Every other round is reversed, so that a drift of the
/// machine's speed favours no system.
pub(super) fn order(round: u16, systems: usize) -> impl Iterator<Item = usize> {
    (0..systems).map(move |turn| if round % 2 == 1 { turn } else { systems - 1 - turn })
}

/// One figure over all rounds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

impl Spread {
    /// There must be at least one value.
    pub(super) fn of(values: impl IntoIterator<Item = f64>) -> Spread {
        let mut values = Vec::from_iter(values);
        values.sort_by(f64::total_cmp);
        let last = values.len() - 1;
        Spread {
            median: values[last / 2].midpoint(values[values.len() / 2]),
            min: values[0],
            max: values[last],
        }
    }

    /// Divides round by round, so that a slow period of the machine cancels out.
    pub(super) fn of_ratios<T>(above: &[T], below: &[T], figure: fn(&T) -> f64) -> Spread {
        Spread::of(above.iter().zip(below).map(|(above, below)| figure(above) / figure(below)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_alternates() {
        assert_eq!([1, 2, 3].map(|round| Vec::from_iter(order(round, 3))), [[0, 1, 2], [2, 1, 0], [0, 1, 2]]);
    }

    #[test]
    fn an_outlier_widens_the_range_and_leaves_the_median() {
        assert_eq!(Spread::of([2.0]), Spread { median: 2.0, min: 2.0, max: 2.0 });
        assert_eq!(Spread::of([90.0, 1.0, 2.0]), Spread { median: 2.0, min: 1.0, max: 90.0 });
        assert_eq!(Spread::of([3.0, 90.0, 1.0, 2.0]), Spread { median: 2.5, min: 1.0, max: 90.0 });
    }

    #[test]
    fn ratios_pair_the_rounds() {
        let ratios = Spread::of_ratios(&[2.0, 20.0, 12.0], &[1.0, 10.0, 3.0], |value| *value);
        assert_eq!(ratios, Spread { median: 2.0, min: 2.0, max: 4.0 });
    }
}
