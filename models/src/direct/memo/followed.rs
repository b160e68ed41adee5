//! A cache of the convergence runs that succeeded.

/// States from which a healed cluster was followed until all were equal, and in how many rounds they were: the last one of
/// each place. As with the states that a [search](crate::search::visited) has met, a fingerprint stands for a state.
#[derive(Default)]
pub(crate) struct Followed {
    /// The fingerprint, but for the bits that say its place: there is one more than the rounds. 0 is none.
    places: Vec<u64>,
}

impl Followed {
    /// More would be far from the core, fewer forget too much.
    const PLACES: usize = 1 << 18;

    pub(crate) fn rounds(&self, fingerprint: u64, rounds_max: u32) -> Option<u32> {
        let (place, rest) = Followed::split(fingerprint);
        let rounds = (self.places.get(place)? ^ rest).checked_sub(1)?;
        u32::try_from(rounds).ok().filter(|rounds| *rounds <= rounds_max)
    }

    pub(crate) fn note(&mut self, fingerprint: u64, rounds: u32) {
        if self.places.is_empty() {
            self.places = vec![0; Followed::PLACES];
        }
        let (place, rest) = Followed::split(fingerprint);
        self.places[place] = rest | u64::from(rounds + 1);
    }

    #[allow(clippy::cast_possible_truncation)] // it is below the number of places
    fn split(fingerprint: u64) -> (usize, u64) {
        let place = fingerprint as usize % Followed::PLACES;
        (place, fingerprint - place as u64)
    }
}
