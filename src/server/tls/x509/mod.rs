//! Decides whether to trust a certificate, by the rules of Go's `crypto/x509`, which etcd uses (decision 0061).
//!
//! Everything here is a function of the certificates and the time. `x509-parser` reads their outline, and `ring` and
//! RustCrypto verify the signatures.
//!
//! ```text
//! chain          the search for a chain to a trusted CA, and the rules for each chain
//! constraints    name constraints
//! policies       policy constraints
//! hosts          whether a certificate names a host
//! certificate    the fields that the rules read
//! extensions     the extensions that the rules read
//! signature      the supported keys and signatures
//! refusal        why a certificate is refused, and the remedy
//! der            the elements of the encoding
//! ```

mod certificate;
mod chain;
mod constraints;
mod der;
mod extensions;
mod hosts;
mod policies;
mod refusal;
mod signature;

pub(crate) use self::certificate::Certificate;
pub(crate) use self::chain::Authorities;
pub(crate) use self::extensions::Purpose;
pub(crate) use self::refusal::{Flaw, RENEW, Refusal};
pub(super) use self::signature::{SCHEMES, verify_handshake};
