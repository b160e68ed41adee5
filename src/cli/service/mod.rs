//! What `dkv serve` does for a service manager (decision 0065).
//!
//! | file | job |
//! |---|---|
//! | `signals` | stops the member on a signal |
//! | `systemd` | reports the start, the status and the progress of the threads |
//! | `readiness` | decides when a start has succeeded |
//! | `observe` | collects the facts for that decision |
//! | `notify` | the socket to systemd |

mod notify;
mod observe;
mod readiness;
mod signals;
mod systemd;

pub(super) use self::notify::report_failure;
pub(super) use self::signals::Signals;
pub(super) use self::systemd::Systemd;
