//! The loads of the comparison, and their sizes.

use super::{Settings, kubernetes};
use crate::lab::bench::load::Connections;
use crate::lab::bench::load::Operation::{self, Get, Put, SerializableGet, Txn};

/// The most that is written before a load. Further keys start absent.
const FILL_BYTES: u64 = 512 << 20;
const FILL_KEYS: u64 = 2_000_000;

/// The name of a load on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Name {
    Put,
    PutOne,
    Get,
    Sget,
    Txn,
    PutOwn,
    PutOneOwn,
    GetOwn,
    SgetOwn,
    TxnOwn,
    PutLarge,
    PutTls,
    GetTls,
    Watch,
    List,
    Kubernetes,
    PutRate,
    PutClients,
    GetClients,
    PutKeys,
    GetKeys,
    Idle,
}

/// What the clients do.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Traffic {
    ClosedLoop(Operation),
    /// This many puts per second.
    OpenLoop(u32),
    /// Puts that are complete when this many watchers have their event.
    FanOut(u32),
    Pages,
    Kubernetes,
}

pub(super) struct Plan {
    pub(super) name: Name,
    pub(super) title: String,
    pub(super) traffic: Traffic,
    pub(super) clients: u16,
    pub(super) connections: Connections,
    pub(super) keys: u64,
    pub(super) value_bytes: u32,
    pub(super) is_tls: bool,
}

impl Plan {
    /// Returns `None` for [`Name::Idle`], which has no clients.
    pub(super) fn new(name: Name, settings: &Settings<'_>) -> Option<Plan> {
        let Settings { keys, value_bytes, rate, .. } = *settings;
        let plan = |title: &str, traffic, clients| Plan {
            name,
            title: title.to_owned(),
            traffic,
            clients,
            connections: Connections::Shared,
            keys,
            value_bytes,
            is_tls: false,
        };
        let closed = |title: &str, operation, clients| plan(title, Traffic::ClosedLoop(operation), clients);
        let own = |shared: Name| {
            let plan = Plan::new(shared, settings)?;
            Some(Plan {
                name,
                title: format!("{}, own connections", plan.title),
                connections: Connections::Own,
                ..plan
            })
        };
        let fewer = keys.div_ceil(10);
        let more = 10 * keys;
        Some(match name {
            Name::Put => closed("puts, 64 clients", Put, 64),
            Name::PutOne => closed("puts, 1 client", Put, 1),
            Name::Get => closed("linearizable reads, 64 clients", Get, 64),
            Name::Sget => closed("serializable reads, 64 clients", SerializableGet, 64),
            Name::Txn => closed("transactions, 64 clients", Txn, 64),
            Name::PutOwn => own(Name::Put)?,
            Name::PutOneOwn => own(Name::PutOne)?,
            Name::GetOwn => own(Name::Get)?,
            Name::SgetOwn => own(Name::Sget)?,
            Name::TxnOwn => own(Name::Txn)?,
            Name::PutLarge => Plan { keys: fewer, value_bytes: 16 << 10, ..closed("puts, 16 KiB", Put, 64) },
            Name::PutTls => Plan { is_tls: true, ..closed("puts, TLS", Put, 64) },
            Name::GetTls => Plan { is_tls: true, ..closed("linearizable reads, TLS", Get, 64) },
            Name::Watch => plan("puts, 1000 watchers", Traffic::FanOut(1000), 16),
            Name::List => plan("pages of lists, 6 clients", Traffic::Pages, 6),
            Name::Kubernetes => Plan {
                keys: keys.min(kubernetes::OBJECTS),
                value_bytes: kubernetes::OBJECT_BYTES,
                ..plan("Kubernetes-like mix", Traffic::Kubernetes, 64)
            },
            Name::PutRate => plan(&format!("puts, {rate} per second"), Traffic::OpenLoop(rate), 64),
            Name::PutClients => closed("puts, 640 clients", Put, 640),
            Name::GetClients => closed("linearizable reads, 640 clients", Get, 640),
            Name::PutKeys => Plan { keys: more, ..closed(&format!("puts, {more} keys"), Put, 64) },
            Name::GetKeys => {
                Plan { keys: more, ..closed(&format!("linearizable reads, {more} keys"), Get, 64) }
            }
            Name::Idle => return None,
        })
    }

    /// The number of keys that exist before the first round.
    pub(super) fn filled_keys(&self) -> u32 {
        self.keys.min(FILL_KEYS).min(FILL_BYTES / u64::from(self.value_bytes.max(1))) as u32
    }
}
