//! Random chains, which combine the rules. etcd's verdict is the expected one.

use super::draft::{
    ANY_POLICY, ANY_PURPOSE, CLIENT_AUTH, Chain, DIGITAL_SIGNATURE, Draft, SERVER_AUTH, name,
};
use super::ends::{Product, Server};
use super::products;
use crate::kit::generated::{Generator, rounds, seed};

/// A server names all its CAs in a handshake, which limits their number.
const CHAINS_PER_SERVER: usize = 500;

const POLICIES: [&str; 4] = ["1.3.6.1.4.1.32473.1", "1.3.6.1.4.1.32473.2", "1.3.6.1.4.1.32473.3", ANY_POLICY];

const NAMES: [&str; 13] = [
    "dns:corp.example",
    "dns:a.corp.example",
    "dns:b.A.corp.example",
    "dns:*.corp.example",
    "dns:acorp.example",
    "email:app@corp.example",
    "email:other@a.corp.example",
    "uri:spiffe://corp.example/app",
    "uri:https://a.corp.example:1",
    "ip:10.0.0.1",
    "ip:10.1.0.1",
    "ip:192.0.2.1",
    "ip:fd00::1",
];

const SUBTREES: [&str; 13] = [
    "dns:example",
    "dns:corp.example",
    "dns:.corp.example",
    "dns:a.corp.example",
    "email:corp.example",
    "email:.corp.example",
    "email:app@corp.example",
    "uri:corp.example",
    "uri:.corp.example",
    "ip:10.0.0.0/255.0.0.0",
    "ip:10.0.0.0/255.255.0.0",
    "ip:0.0.0.0/0.0.0.0",
    "ip:fd00::/ff00::",
];

struct Drafts {
    generator: Generator,
    /// How many of a hundred certificates have the extensions of each group. Each chain stresses one group.
    roles: u64,
    names: u64,
    policies: u64,
}

impl Drafts {
    fn below(&mut self, bound: u64) -> u64 {
        self.generator.random.below(bound)
    }

    fn happens(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    fn count(&mut self, percent: u64) -> Option<u8> {
        let count = self.below(4) as u8;
        self.happens(percent).then_some(count)
    }

    /// From one to `count_max` different values.
    fn some(&mut self, values: &[&'static str], count_max: u64) -> Vec<&'static str> {
        let count = 1 + self.below(count_max);
        let mut chosen = Vec::from_iter((0..count).map(|_| values[self.below(values.len() as u64) as usize]));
        chosen.sort_unstable();
        chosen.dedup();
        chosen
    }

    fn chain(&mut self, label: &str) -> Vec<Draft> {
        [self.roles, self.names, self.policies] =
            [[15, 5, 5], [1, 60, 5], [1, 5, 60]][self.below(3) as usize];
        let mut drafts: Vec<Draft> = Vec::new();
        for position in 0..self.below(5) {
            let mut draft = self.authority().subject(name("", &format!("{label}-{position}")));
            if let Some(issuer) = drafts.last()
                && self.happens(15)
            {
                draft = draft.subject(issuer.subject.clone());
            }
            drafts.push(draft);
        }
        let leaf = Draft::leaf().names(&self.some(&NAMES, 3));
        drafts.push(self.common(leaf));
        drafts
    }

    fn authority(&mut self) -> Draft {
        let mut draft =
            Draft::authority().constraints(!self.happens(self.roles / 3), self.count(2 * self.roles));
        if self.happens(self.roles / 3) {
            draft = draft.key_usage(DIGITAL_SIGNATURE);
        }
        if self.happens(self.names / 4) {
            draft = draft.names(&self.some(&NAMES, 1));
        }
        if self.happens(self.names) {
            let permitted = self.some(&SUBTREES, 4);
            let excluded = if self.happens(40) { self.some(&SUBTREES, 1) } else { Vec::new() };
            draft = draft.subtrees(&permitted, &excluded).critical();
        }
        if self.happens(self.policies / 2) {
            let has_any_policy = self.happens(5);
            let policies = if has_any_policy { &POLICIES[..] } else { &POLICIES[..3] };
            let pairs = [(); 2].map(|()| [(); 2].map(|()| self.some(policies, 1)[0]));
            draft = draft.mappings(&pairs[..=self.below(2) as usize]);
        }
        if let Some(count) = self.count(self.policies / 2) {
            draft = draft.inhibit_any_policy(count);
        }
        self.common(draft)
    }

    /// Adds what any certificate may have.
    fn common(&mut self, mut draft: Draft) -> Draft {
        if self.happens(self.roles / 4) {
            draft = draft.years(2020, 2021);
        }
        if self.happens(2 * self.roles) {
            draft = draft.purposes(&self.some(&[CLIENT_AUTH, SERVER_AUTH, ANY_PURPOSE], 2));
        }
        if self.happens(self.policies + 35) {
            draft = draft.policies(&self.some(&POLICIES, 3));
        }
        if self.happens(self.policies) {
            draft = draft.policy_constraints(self.count(90), self.count(40));
        }
        draft
    }
}

#[test]
#[ignore = "gate"]
fn etcd_and_dkv_agree_on_every_chain() {
    if !products().contains(&Product::Etcd) {
        return;
    }
    let mut drafts = Drafts { generator: Generator::new(seed()), roles: 0, names: 0, policies: 0 };
    for round in 0..rounds(3) {
        let mut cases = Vec::new();
        for number in 0..CHAINS_PER_SERVER {
            let label = number.to_string();
            let line = drafts.chain(&label);
            cases.push((Chain::of(&label, &line), line));
        }
        let [etcd, dkv] = [Product::Etcd, Product::Dkv].map(|product| {
            Server::start(product, "chains-generated", cases.iter().map(|(chain, _)| chain), &[])
        });
        let mut accepted = 0;
        for (chain, line) in &cases {
            let expected = etcd.serves(chain);
            assert_eq!(
                dkv.serves(chain),
                expected,
                "seed {}, round {round}: {line:x?}\n{}",
                seed(),
                chain.presented
            );
            accepted += usize::from(expected);
        }
        let mixed = CHAINS_PER_SERVER / 5..CHAINS_PER_SERVER * 4 / 5;
        assert!(mixed.contains(&accepted), "{accepted} chains are valid, so the comparison shows little");
    }
}
