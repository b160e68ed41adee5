//! Policy constraints (RFC 5280 §6.1).
//!
//! dkv asks for no policy, so policies matter only if a certificate of the chain requires one. The RFC builds a tree to
//! report which policies hold. Whether any holds follows from the tree's last level, so only that level is kept.

use std::collections::BTreeSet;

use super::extensions::{Extensions, PolicyMapping};

/// The object identifier of anyPolicy, 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 29, 32, 0];

type Policies<'a> = BTreeSet<&'a [u8]>;

/// The state of the validation between two certificates.
struct Validation<'a> {
    /// The policies with which the next certificate can continue the chain. `None` after a certificate without any.
    expected: Option<Policies<'a>>,
    // How many certificates may follow before each restriction begins.
    until_required: usize,
    until_no_mapping: usize,
    until_no_any_policy: usize,
}

/// Whether a chain satisfies its policy constraints.
///
/// `intermediates` begin below the trusted CA, whose own policies do not count. Each comes with whether it is self-issued.
pub(super) fn are_satisfied<'a>(intermediates: &[(&Extensions<'a>, bool)], leaf: &Extensions<'a>) -> bool {
    let mut state = Validation {
        expected: Some(Policies::from([ANY_POLICY])),
        until_required: usize::MAX,
        until_no_mapping: usize::MAX,
        until_no_any_policy: usize::MAX,
    };
    for &(authority, is_self_issued) in intermediates {
        state.narrow(&authority.policies, is_self_issued);
        if !state.map(&authority.policy_mappings) {
            return false;
        }
        state.count(authority, is_self_issued);
    }
    state.narrow(&leaf.policies, false);

    let is_required = state.until_required <= 1 || leaf.require_policy == Some(0);
    let has_policy = state.expected.is_some_and(|policies| !policies.is_empty());
    has_policy || !is_required
}

impl<'a> Validation<'a> {
    /// Keeps the policies that the next certificate lists too (§6.1.3 d and e).
    fn narrow(&mut self, listed: &Policies<'a>, is_self_issued_authority: bool) {
        if listed.is_empty() {
            self.expected = None;
        }
        let Some(expected) = &mut self.expected else { return };
        let expects_any = expected.contains(ANY_POLICY);
        let mut valid = listed.clone();
        valid.retain(|policy| *policy != ANY_POLICY && (expects_any || expected.contains(policy)));
        let honours_any = self.until_no_any_policy > 0 || is_self_issued_authority;
        if honours_any && listed.contains(ANY_POLICY) {
            valid.append(expected);
        }
        *expected = valid;
    }

    /// Replaces the policies that a CA maps to others (§6.1.4 a and b). Returns whether the mappings are valid.
    fn map(&mut self, mappings: &[PolicyMapping<'a>]) -> bool {
        let Some(expected) = &mut self.expected else { return true };
        let valid = expected.clone();
        for (of_issuer, _) in mappings {
            expected.remove(of_issuer);
        }
        if self.until_no_mapping == 0 {
            return true;
        }
        for &(of_issuer, of_subject) in mappings {
            if of_issuer == ANY_POLICY || of_subject == ANY_POLICY {
                return false;
            }
            if valid.contains(of_issuer) || valid.contains(ANY_POLICY) {
                expected.insert(of_subject);
            }
        }
        true
    }

    /// Counts a CA, and takes on its restrictions (§6.1.4 h to j).
    fn count(&mut self, authority: &Extensions<'_>, is_self_issued: bool) {
        for (left, limit) in [
            (&mut self.until_required, authority.require_policy),
            (&mut self.until_no_mapping, authority.inhibit_mapping),
            (&mut self.until_no_any_policy, authority.inhibit_any_policy),
        ] {
            if !is_self_issued {
                *left = left.saturating_sub(1);
            }
            *left = limit.unwrap_or(usize::MAX).min(*left);
        }
    }
}
