//! One case for each rule of a chain, on both sides of that rule.

use super::Expected::{Accepted, OnlyDkv, OnlyEtcd, Refused, SomeEtcd};
use super::draft::{
    ANY_POLICY, ANY_PURPOSE, CLIENT_AUTH, CODE_SIGNING, Chain, DIGITAL_SIGNATURE, Draft, SERVER_AUTH,
    element, name, oid, sequence,
};
use super::{Case, Expected, check_as_clients, check_as_servers};

const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const KEY_USAGE: &str = "2.5.29.15";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const PRIVATE: &str = "1.3.6.1.4.1.32473.7";
const GOLD: &str = "1.3.6.1.4.1.32473.1";
const SILVER: &str = "1.3.6.1.4.1.32473.2";

fn ca() -> Draft {
    Draft::authority()
}

fn leaf() -> Draft {
    Draft::leaf()
}

/// A leaf for loopback and for one more name.
fn named(name: &str) -> Draft {
    leaf().names(&["ip:127.0.0.1", name])
}

#[derive(Default)]
struct Cases(Vec<Case>);

impl Cases {
    fn chain(&mut self, name: &str, expected: Expected, chain: Chain) -> &mut Case {
        self.0.push_mut(Case::new(name, chain, expected))
    }

    fn line(&mut self, name: &str, expected: Expected, drafts: &[Draft]) -> &mut Case {
        self.chain(name, expected, Chain::of(&self.0.len().to_string(), drafts))
    }

    /// The same CA as the trusted one and as an intermediate.
    fn issuer(&mut self, name: &str, expected: Expected, issuer: Draft, leaf: Draft) {
        self.line(&format!("{name}, trusted"), expected, &[issuer.clone(), leaf.clone()]);
        self.line(&format!("{name}, intermediate"), expected, &[ca(), issuer, leaf]);
    }

    fn dates_and_roles(&mut self) {
        self.line("a plain chain", Accepted, &[ca(), leaf()]);
        self.line("15 CAs", Accepted, &[vec![ca(); 15], vec![leaf()]].concat());
        self.line("16 CAs", OnlyEtcd("Send only the certificates"), &[vec![ca(); 16], vec![leaf()]].concat());
        self.line("an expired leaf", Refused, &[ca(), leaf().years(2020, 2021)]);
        self.line("a future leaf", Refused, &[ca(), leaf().years(2100, 2120)]);
        self.issuer("an expired CA", Refused, ca().years(2020, 2021), leaf());
        self.issuer("a future CA", Refused, ca().years(2100, 2120), leaf());
        self.issuer("CA:FALSE", Refused, ca().constraints(false, None), leaf());
        self.issuer("no basic constraints", Refused, ca().without(BASIC_CONSTRAINTS), leaf());
        self.issuer("no keyCertSign", Refused, ca().key_usage(DIGITAL_SIGNATURE), leaf());
        self.issuer("no key usages", Accepted, ca().without(KEY_USAGE), leaf());
        self.issuer("pathlen 0 above a leaf", Accepted, ca().constraints(true, Some(0)), leaf());
        self.line("trusted pathlen 0", Refused, &[ca().constraints(true, Some(0)), ca(), leaf()]);
        self.line("trusted pathlen 1", Accepted, &[ca().constraints(true, Some(1)), ca(), leaf()]);
        self.line("intermediate pathlen 0", Refused, &[ca(), ca().constraints(true, Some(0)), ca(), leaf()]);
        self.line("a CA as the leaf", Accepted, &[ca(), leaf().constraints(true, None)]);
        self.line("a leaf that may only sign", Accepted, &[ca(), ca().names(&["ip:127.0.0.1"])]);
        self.line("a trusted CA of version 1", Accepted, &[Draft::first_version(), leaf()]);
        self.line("an intermediate of version 1", Refused, &[ca(), Draft::first_version(), leaf()]);
        // It cannot name a host.
        self.line("a leaf of version 1", Accepted, &[ca(), Draft::first_version()]).as_server = Some(Refused);
    }

    fn pinned_certificates(&mut self) {
        self.line("a self-signed CA as the leaf", Accepted, &[leaf().constraints(true, None)]);
        self.line("a self-signed leaf", Accepted, &[leaf().constraints(false, None)]);
        self.line("an expired self-signed leaf", Refused, &[leaf().years(2020, 2021)]);
        self.line("a self-signed leaf for other purposes", Refused, &[leaf().purposes(&[CODE_SIGNING])]);
        let unknown = ca().subject(name("", "unknown")).issue(None);
        let pinned = leaf().subject(name("", "pinned"));
        let issued = pinned.issue(Some(&unknown));
        self.chain("a pinned leaf of an unknown CA", Accepted, Chain::new(&[&issued], &[&issued]));
        let other = pinned.issue(Some(&unknown));
        self.chain("the name of a pinned leaf", Refused, Chain::new(&[&issued], &[&other]));
        let changed = Draft { serial: 2, ..pinned }.issue_for(issued.key(), None);
        self.chain("the name and key of a pinned leaf", Refused, Chain::new(&[&issued], &[&changed]));
    }

    fn paths(&mut self) {
        let [top, middle, own] = [(ca(), "top"), (ca(), "middle"), (leaf(), "own")]
            .map(|(draft, text)| draft.subject(name("", text)));
        let root = top.issue(None);
        let issuer = middle.issue(Some(&root));
        let issued = own.issue(Some(&issuer));
        let expired = middle.clone().years(2020, 2021).issue_for(issuer.key(), Some(&root));
        let stranger = top.issue(None);
        let forged_issuer = middle.issue(Some(&stranger));
        let forged = own.issue(Some(&forged_issuer));
        for (case, expected, presented) in [
            ("a missing intermediate", Refused, &[&issued][..]),
            ("the root in the chain", Accepted, &[&issued, &issuer, &root]),
            ("a chain out of order", Accepted, &[&issued, &root, &forged_issuer, &issuer]),
            ("an expired and a renewed intermediate", Accepted, &[&issued, &expired, &issuer]),
            ("only the expired intermediate", Refused, &[&issued, &expired]),
            ("a stranger with the same names", Refused, &[&forged, &forged_issuer, &stranger]),
            ("a stranger beside the real intermediate", Refused, &[&forged, &issuer]),
        ] {
            self.chain(case, expected, Chain::new(&[&root], presented));
        }

        let renewed = ca().subject(name("", "renewed"));
        let current = renewed.issue(None);
        let earlier = renewed.clone().years(2020, 2021).issue_for(current.key(), None);
        let issued = own.issue(Some(&current));
        self.chain("a CA beside its expired copy", Accepted, Chain::new(&[&earlier, &current], &[&issued]));
        let new_key = renewed.issue(Some(&current));
        let issued = own.issue(Some(&new_key));
        self.chain("a CA that has changed its key", Accepted, Chain::new(&[&current], &[&issued, &new_key]));

        let outer_root = ca().subject(name("", "untrusted root")).issue(None);
        let inner = ca().subject(name("", "trusted intermediate")).issue(Some(&outer_root));
        self.chain("a trusted intermediate", Accepted, Chain::new(&[&inner], &[&own.issue(Some(&inner))]));
        self.chain(
            "its untrusted root",
            Refused,
            Chain::new(&[&inner], &[&own.issue(Some(&outer_root)), &outer_root]),
        );

        let mut retagged = own.issue(Some(&root));
        let algorithm = oid("1.2.840.10045.4.3.2");
        let outer = retagged.der.windows(algorithm.len()).rposition(|bytes| bytes == algorithm);
        retagged.der[outer.expect("the certificate names its algorithm")] = 0x04;
        self.chain("another tag outside the signature", Refused, Chain::new(&[&root], &[&retagged]));
        let direct = own.issue(Some(&root));
        let presented = [vec![&direct], vec![&outer_root; 101]].concat();
        self.chain(
            "101 needless CAs",
            OnlyEtcd("Send only the certificates"),
            Chain::new(&[&root], &presented),
        );

        // These could be put in a huge number of orders, and none leads to a trusted CA.
        let namesakes = Vec::from_iter((0..40).map(|_| top.issue(None)));
        let issued = own.issue(Some(&namesakes[0]));
        let presented = Vec::from_iter([&issued].into_iter().chain(&namesakes));
        self.chain("forty CAs of one name", Refused, Chain::new(&[&root], &presented));
    }

    fn usages(&mut self) {
        for (purposes, as_client, as_server) in [
            (&[CLIENT_AUTH][..], Accepted, Refused),
            (&[SERVER_AUTH], Refused, Accepted),
            (&[CODE_SIGNING, SERVER_AUTH, CLIENT_AUTH], Accepted, Accepted),
            (&[ANY_PURPOSE], Accepted, Accepted),
            (&[CODE_SIGNING], Refused, Refused),
            (&[PRIVATE], Refused, Refused),
            (&[], Accepted, Accepted),
        ] {
            for position in 0..3 {
                let mut drafts = [ca(), ca(), leaf()];
                drafts[position] = drafts[position].clone().purposes(purposes);
                self.line(&format!("{purposes:?} at {position}"), as_client, &drafts).as_server =
                    Some(as_server);
            }
        }
    }

    fn extensions(&mut self) {
        let private = |draft: Draft| draft.with(PRIVATE, element(0x05, &[]));
        self.issuer("an unknown extension", Accepted, private(ca()), private(leaf()));
        self.issuer("an unknown critical extension", Refused, private(ca()).critical(), leaf());
        self.line("the same on a leaf", Refused, &[ca(), private(leaf()).critical()]);
        self.line("an extension twice", Refused, &[ca(), private(leaf()).twice()]);
        self.line(
            "a critical key identifier",
            Refused,
            &[ca(), leaf().with("2.5.29.14", element(0x04, &[1])).critical()],
        );
        for identifier in
            [BASIC_CONSTRAINTS, KEY_USAGE, NAME_CONSTRAINTS, "2.5.29.32", "2.5.29.36", "2.5.29.37"]
        {
            let malformed = ca().with(identifier, element(0x04, b"text"));
            self.line(&format!("a malformed {identifier}"), Refused, &[ca(), malformed, leaf()]);
        }
        self.line("a name that is not ASCII", Refused, &[ca(), named("dns:\u{e4}.example")]);
        self.line("a negative serial number", SomeEtcd, &[ca(), Draft { serial: 0x80, ..leaf() }]);
        let unreadable = leaf().with("1.3.6.1.5.5.7.1.1", element(0x04, b"text"));
        self.line("a malformed extension that no rule reads", OnlyDkv, &[ca(), unreadable]);
        self.line(
            "a critical name of another form",
            OnlyDkv,
            &[ca(), leaf().names(&["other:app"]).critical()],
        )
        .as_server = Some(Refused);
        let early = Draft { version: 1, ..leaf() };
        self.line("version 1 with extensions", OnlyEtcd("Issue the certificate again"), &[ca(), early])
            .as_server = Some(Refused);
    }

    fn name_constraints(&mut self) {
        for (subtree, inside, outside) in [
            ("dns:corp.example", "dns:a.b.CORP.example", "dns:notcorp.example"),
            ("dns:corp.example", "dns:corp.example", "dns:example"),
            ("dns:.corp.example", "dns:*.corp.example", "dns:corp.example"),
            ("email:corp.example", "email:app@a.corp.example", "email:corp.example@other.example"),
            ("email:app@corp.example", "email:\"app\"@CORP.example", "email:App@corp.example"),
            (
                "uri:corp.example",
                "uri:spiffe://u@a.corp.example:1/app",
                "uri:https://corp.example@other.example/corp.example",
            ),
        ] {
            self.issuer(
                &format!("{inside} in {subtree}"),
                Accepted,
                ca().subtrees(&[subtree], &[]).critical(),
                named(inside),
            );
            self.issuer(
                &format!("{outside} not in {subtree}"),
                Refused,
                ca().subtrees(&[subtree], &[]),
                named(outside),
            );
            self.line(
                &format!("{inside} excluded"),
                Refused,
                &[ca().subtrees(&[], &[subtree]), named(inside)],
            );
            self.line(
                &format!("{outside} not excluded"),
                Accepted,
                &[ca().subtrees(&[], &[subtree]), named(outside)],
            );
        }
        let loopback = "ip:127.0.0.0/255.0.0.0";
        for (expected, permitted, excluded, name) in [
            (Accepted, &[loopback][..], &[][..], "dns:any.example"),
            (Refused, &[loopback], &[], "ip:10.0.0.1"),
            (Refused, &[loopback], &[], "ip:::1"),
            (Refused, &[], &["ip:10.0.0.0/255.0.0.0"], "ip:10.0.0.1"),
            (Refused, &[loopback, "ip:::/::"], &[], "ip:::ffff:10.0.0.1"),
            (Accepted, &[], &["ip:::/::"], "ip:10.0.0.1"),
            (Refused, &["dns:corp.example"], &["dns:a.corp.example"], "dns:*.corp.example"),
            (Refused, &[], &["dns:corp.example"], "dns:a.corp.example."),
            (Refused, &[], &["dns:"], "dns:any.example"),
            (Refused, &[], &["uri:corp.example"], "uri:https://10.0.0.1/"),
            (Refused, &[], &["uri:corp.example"], "uri:https://corp%2Eexample/"),
            (Refused, &["uri:corp.example"], &[], "uri:urn:corp.example"),
            (Accepted, &["other:corp"], &[], "other:app"),
            (OnlyDkv, &["dns:corp.example"], &[], "uri:urn:app"),
            (OnlyEtcd("names that its CA allows"), &[], &["ip:10.0.0.0/255.0.0.0"], "ip:::ffff:10.0.0.1"),
        ] {
            let drafts = [ca(), ca().subtrees(permitted, excluded), named(name)];
            self.line(&format!("{name} with {permitted:?} and without {excluded:?}"), expected, &drafts);
        }
        let corp = || ca().subtrees(&["dns:corp.example"], &[]);
        self.line("an intermediate outside", Refused, &[corp(), ca().names(&["dns:other.example"]), leaf()]);
        let wider = ca().subtrees(&["dns:other.example"], &[]);
        self.line("an intermediate that widens", Refused, &[corp(), wider, named("dns:other.example")]);
        for subtree in
            ["dns:corp.example.", "ip:10.0.0.0/255.0.255.0", "ip:10.0.0.0", "uri:10.0.0.1", "email:@a"]
        {
            self.line(
                &format!("the invalid subtree {subtree}"),
                Refused,
                &[ca(), ca().subtrees(&[], &[subtree]), leaf()],
            );
        }
        self.line("no subtrees", Refused, &[ca(), ca().subtrees(&[], &[]), leaf()]);
        let damaged = ca().with(NAME_CONSTRAINTS, sequence(&[element(0xa1, &oid(GOLD))]));
        self.line("a damaged list of subtrees", Refused, &[ca(), damaged, leaf()]);
        let explicit = sequence(&[element(0xa2, &element(0x16, b"corp.example"))]);
        let explicit = ca().with(NAME_CONSTRAINTS, sequence(&[element(0xa0, &explicit)])).critical();
        self.line("a subtree with an invalid tag", Refused, &[ca(), explicit, named("dns:other.example")]);
        let bounded = sequence(&[element(0x82, b"corp.example"), element(0x81, &[1])]);
        let bounded = ca().with(NAME_CONSTRAINTS, sequence(&[element(0xa0, &bounded)]));
        self.line(
            "a subtree with a maximum",
            OnlyEtcd("without a minimum or maximum"),
            &[ca(), bounded, leaf()],
        );
        let other = || ca().subtrees(&["other:corp"], &[]).critical();
        self.issuer("a critical constraint of another form", Refused, other(), named("other:app"));
        self.issuer("the same without such a name", OnlyDkv, other(), leaf());
    }

    fn subject_constraints(&mut self) {
        let of = |organisation: &str| leaf().subject(name(organisation, "app"));
        let refused = OnlyEtcd("names that its CA allows");
        self.issuer("a permitted subject", Accepted, ca().subtrees(&["org:Corp Inc"], &[]), of("corp  inc"));
        self.issuer("an empty subtree of subjects", Accepted, ca().subtrees(&["org:"], &[]), of("Corp"));
        self.issuer(
            "a subject that is not excluded",
            Accepted,
            ca().subtrees(&[], &["org:Other"]),
            of("Corp"),
        );
        self.issuer(
            "a subject that is not permitted",
            refused,
            ca().subtrees(&["org:Corp"], &[]),
            of("Other"),
        );
        self.issuer("an excluded subject", refused, ca().subtrees(&[], &["org:Other"]), of("OTHER"));
        self.issuer(
            "a critical constraint of subjects",
            Refused,
            ca().subtrees(&["org:Corp"], &[]).critical(),
            of("Corp"),
        );
    }

    fn policies(&mut self) {
        let strict = |policy: &str| ca().policies(&[policy]).policy_constraints(Some(0), None).critical();
        let gold = || leaf().policies(&[GOLD]).critical();
        self.issuer("critical policies", Accepted, ca().policies(&[SILVER]).critical(), gold());
        self.issuer(
            "inhibited mappings",
            Accepted,
            ca().policy_constraints(None, Some(0)).critical(),
            leaf(),
        );
        self.line("a required policy", Accepted, &[ca(), strict(GOLD), gold()]);
        self.line("a missing policy", Refused, &[ca(), strict(GOLD), leaf()]);
        self.line("another policy", Refused, &[ca(), strict(SILVER), gold()]);
        self.line("the policies of a trusted CA", Accepted, &[strict(SILVER), gold()]);
        self.line("any policy", Accepted, &[ca(), strict(ANY_POLICY), gold()]);
        let mapping = || strict(SILVER).mappings(&[[SILVER, GOLD]]).critical();
        self.line("a mapped policy", Accepted, &[ca(), mapping(), gold()]);
        let no_mapping = ca().policies(&[SILVER]).policy_constraints(None, Some(0));
        self.line("an inhibited mapping", Refused, &[ca(), no_mapping, mapping(), gold()]);
        let no_any = strict(GOLD).inhibit_any_policy(0).critical();
        self.line("an inhibited any policy", Refused, &[ca(), no_any, leaf().policies(&[ANY_POLICY])]);
        self.line(
            "a mapping to any policy",
            Refused,
            &[ca(), strict(GOLD).mappings(&[[GOLD, ANY_POLICY]]), gold()],
        );
    }

    fn hosts(&mut self) {
        let common_name = leaf().without("2.5.29.17").subject(name("", "localhost"));
        for (expected, host, draft) in [
            (Accepted, "localhost", leaf().names(&["dns:other", "dns:LOCALHOST"])),
            (Accepted, "127.0.0.1", leaf().names(&["ip:::ffff:127.0.0.1"])),
            (Refused, "localhost", leaf()),
            (Refused, "localhost", leaf().names(&["dns:*"])),
            (Refused, "localhost", leaf().names(&["dns:localhost."])),
            (Refused, "localhost", leaf().names(&["uri:https://localhost"])),
            (Refused, "localhost", common_name),
            (Refused, "127.0.0.1", leaf().names(&["dns:127.0.0.1"])),
            (Refused, "127.0.0.1", leaf().names(&["ip:127.0.0.2"])),
        ] {
            let case = self.line(&format!("{host} and {:?}", draft.extensions), expected, &[ca(), draft]);
            case.host = host;
            case.as_client = None;
        }
    }
}

fn cases() -> Vec<Case> {
    let mut cases = Cases::default();
    cases.dates_and_roles();
    cases.pinned_certificates();
    cases.paths();
    cases.usages();
    cases.extensions();
    cases.name_constraints();
    cases.subject_constraints();
    cases.policies();
    cases.hosts();
    cases.0
}

#[test]
fn a_member_serves_the_clients_that_etcd_serves() {
    check_as_clients("chains-rules", &cases(), &[]);
}

#[test]
#[ignore = "gate"]
fn a_command_trusts_the_servers_that_etcdctl_trusts() {
    check_as_servers("chains-rules-of-servers", &cases());
}
