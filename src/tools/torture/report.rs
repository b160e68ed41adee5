//! What became of it: in a few lines for the terminal, as JSON, and as a page that needs nothing else.
//!
//! The page shows what was done to the cluster above how many requests were answered in each second, and how long they took.
//! Of whatever was wrong it shows the operations that prove it, among those on the same keys at that time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use serde_json::json;

use super::checker::Finding;
use super::history::{Entry, Second};
use super::{HISTORY, LAST_CLIENT, Outcomes, REPORT};

/// After fewer answers nothing is said of promises.
const ANSWERED_MIN: usize = 1000;

/// Numbers of a run.
pub(crate) struct Summary {
    answered: usize,
    refused: u64,
    unknown: u64,
    faults: BTreeMap<&'static str, u64>,
    /// All latencies in order, in microseconds.
    latencies: Vec<u32>,
}

/// The latency that so many in a thousand stay below, in milliseconds.
fn percentile(sorted: &[u32], permille: usize) -> f64 {
    let at = (sorted.len() * permille / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(at).map_or(0.0, |micros| f64::from(*micros) / 1000.0)
}

impl Summary {
    pub(crate) fn of(outcomes: &Outcomes) -> Summary {
        let seconds = &outcomes.events.seconds;
        let mut latencies: Vec<_> = seconds.iter().flat_map(|second| &second.latencies).copied().collect();
        latencies.sort_unstable();
        let mut faults = BTreeMap::new();
        outcomes.events.faults.iter().for_each(|fault| *faults.entry(fault.kind).or_default() += 1);
        Summary {
            answered: latencies.len(),
            refused: seconds.iter().map(|second| u64::from(second.refused)).sum(),
            unknown: seconds.iter().map(|second| u64::from(second.unknown)).sum(),
            faults,
            latencies,
        }
    }

    /// What can be said if nothing was wrong.
    fn praise(&self) -> String {
        let (answered, faults) = (self.answered, self.faults.values().sum::<u64>());
        if self.is_enough() {
            return "every promise held".to_owned();
        }
        format!(
            "nothing was wrong with {answered} operations and {faults} faults, too few to say that every promise held"
        )
    }

    /// Whether so much happened that a mistake had a chance to show.
    fn is_enough(&self) -> bool {
        self.answered >= ANSWERED_MIN && !self.faults.is_empty()
    }

    fn per_second(&self, elapsed: Duration) -> f64 {
        self.answered as f64 / elapsed.as_secs_f64().max(0.001)
    }

    pub(crate) fn text(&self, outcomes: &Outcomes, folder: &Path) -> String {
        let Summary { answered, refused, unknown, latencies, .. } = self;
        let faults: Vec<_> = self.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        let mut text = format!(
            "{answered} operations answered, {:.0} per second, {refused} refused, {unknown} of unknown outcome\n\
             latency  p50 {:.1} ms  p99 {:.1} ms  most {:.1} ms\nfaults   {}\n",
            self.per_second(outcomes.elapsed),
            percentile(latencies, 500),
            percentile(latencies, 990),
            percentile(latencies, 1000),
            if faults.is_empty() { "none".to_owned() } else { faults.join(", ") },
        );
        for Finding { what, detail, .. } in &outcomes.findings {
            let _ = write!(text, "\nFOUND: {what}\n{detail}\n");
        }
        let verdict = if outcomes.findings.is_empty() {
            self.praise()
        } else {
            "the members' directories are kept beside it".to_owned()
        };
        let _ = writeln!(text, "\n{verdict}; seed {}, {}", outcomes.seed, folder.join(REPORT).display());
        text
    }

    pub(crate) fn json(&self, outcomes: &Outcomes, folder: &Path) -> String {
        let findings = outcomes.findings.iter().map(|Finding { what, detail, entries }| {
            let operations = entries.iter().map(|at| outcomes.events.entries[*at].operation.invoked);
            json!({ "what": what, "detail": detail, "operations": operations.collect::<Vec<_>>() })
        });
        let object = json!({
            "seed": outcomes.seed,
            "members": outcomes.nodes,
            "seconds": outcomes.elapsed.as_secs_f64(),
            "interrupted": outcomes.is_interrupted,
            "answered": self.answered,
            "refused": self.refused,
            "unknown": self.unknown,
            "per_second": self.per_second(outcomes.elapsed),
            "latency_ms": { "p50": percentile(&self.latencies, 500), "p99": percentile(&self.latencies, 990) },
            "faults": self.faults,
            "skipped": outcomes.skipped,
            "findings": findings.collect::<Vec<_>>(),
            "enough": self.is_enough(),
            "history": folder.join(HISTORY).display().to_string(),
            "report": folder.join(REPORT).display().to_string(),
        });
        format!("{object}\n")
    }
}

// --- the page --------------------------------------------------------------------------------------

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:1080px;margin:2em auto;padding:0 1em;color:#1c2430}\
    h1{font-size:1.5em}h2{font-size:1.15em;margin-top:2em}svg{display:block;width:100%;height:auto}\
    text{font:11px system-ui,sans-serif;fill:#4a5565}pre{background:#f4f6f8;padding:1em;overflow-x:auto}\
    .good{color:#17724a}.bad{color:#b3261e}td{padding:.1em 1.5em .1em 0;vertical-align:top}\
    .fault{fill:#d9822b}.rate{fill:#7fa7d1}.half{stroke:#17724a}.most{stroke:#b3261e}.half,.most{fill:none;stroke-width:1.2}\
    .operation{fill:#b9c4d0}.proof{fill:#b3261e}.grid{stroke:#dde3e9}";

/// Where drawings begin, and how wide they are, in their own units.
const LEFT: f64 = 110.0;
const WIDTH: f64 = 940.0;

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

pub(crate) fn html(outcomes: &Outcomes) -> String {
    let (summary, seed) = (Summary::of(outcomes), outcomes.seed);
    let (class, verdict) = if outcomes.findings.is_empty() {
        (if summary.is_enough() { "good" } else { "" }, summary.praise())
    } else {
        ("bad", outcomes.findings.iter().map(|finding| finding.what.as_str()).collect::<Vec<_>>().join("; "))
    };
    let mut page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><title>dkv torture, seed {seed}</title><style>{STYLE}</style>\
         <h1>dkv torture, seed {seed}: <span class={class}>{}</span></h1>\
         <p>{} members for {:.0} s. {} operations answered, {:.0} per second; {} refused, {} of unknown outcome.</p>",
        escape(&verdict),
        outcomes.nodes,
        outcomes.elapsed.as_secs_f64(),
        summary.answered,
        summary.per_second(outcomes.elapsed),
        summary.refused,
        summary.unknown,
    );
    if let Some(skipped) = outcomes.skipped {
        let _ = write!(page, "<p class=bad>Skipped: {}</p>", escape(skipped));
    }
    for finding in &outcomes.findings {
        let _ = write!(page, "<h2 class=bad>{}</h2>", escape(&finding.what));
        page.push_str(&lanes(&outcomes.events.entries, &finding.entries));
        let _ = write!(page, "<pre>{}</pre>", escape(&finding.detail));
    }
    page.push_str("<h2>What happened</h2>");
    page.push_str(&timeline(outcomes));
    page.push_str("<h2>Faults</h2><table>");
    for fault in &outcomes.events.faults {
        let (from, to) = (fault.from.as_secs_f64(), fault.to.as_secs_f64());
        let _ = write!(page, "<tr><td>{from:.1} – {to:.1} s<td>{}", escape(&fault.what));
    }
    page.push_str("</table></html>\n");
    page
}

/// Faults by their kind, over requests in each second and their latencies.
fn timeline(outcomes: &Outcomes) -> String {
    const ROW: f64 = 16.0;
    const CHART: f64 = 120.0;
    let seconds = &outcomes.events.seconds;
    let length = outcomes.elapsed.as_secs_f64().max(seconds.len() as f64).max(1.0);
    let x = |second: f64| LEFT + WIDTH * second / length;
    let rows = outcomes.kinds.len() as f64 * ROW;
    let (rates, latencies) = (rows + 20.0 + CHART, rows + 60.0 + 2.0 * CHART);
    let mut drawing = format!("<svg viewBox=\"0 0 {} {}\">", LEFT + WIDTH + 10.0, latencies + 20.0);
    for (row, kind) in outcomes.kinds.iter().enumerate() {
        let y = row as f64 * ROW;
        let _ = write!(drawing, "<text x=0 y={}>{kind}</text>", y + 12.0);
        for fault in outcomes.events.faults.iter().filter(|fault| fault.kind == kind.name()) {
            let (from, to) = (x(fault.from.as_secs_f64()), x(fault.to.as_secs_f64()));
            let (width, what) = ((to - from).max(1.5), escape(&fault.what));
            let _ = write!(
                drawing,
                "<rect class=fault x={from:.1} y={} width={width:.1} height=11><title>{what}</title></rect>",
                y + 3.0
            );
        }
    }
    let most = seconds.iter().map(|second| second.latencies.len()).max().unwrap_or(0).max(1);
    let _ = write!(
        drawing,
        "<text x=0 y={}>answered per s</text><text x=0 y={}>up to {most}</text>",
        rates - CHART + 10.0,
        rates - CHART + 24.0
    );
    for (at, second) in seconds.iter().enumerate() {
        let height = CHART * second.latencies.len() as f64 / most as f64;
        let (from, to) = (x(at as f64), x(at as f64 + 1.0));
        let _ = write!(
            drawing,
            "<rect class=rate x={from:.1} y={:.1} width={:.1} height={height:.1}><title>{at} s: {} answered, {} refused, {} \
             unknown</title></rect>",
            rates - height,
            (to - from - 0.3).max(0.3),
            second.latencies.len(),
            second.refused,
            second.unknown
        );
    }
    // From a tenth of a millisecond to ten seconds.
    let y = |milliseconds: f64| latencies - CHART * ((milliseconds.clamp(0.1, 10_000.0).log10() + 1.0) / 5.0);
    for decade in [1.0, 10.0, 100.0, 1000.0] {
        let at = y(decade);
        let _ = write!(
            drawing,
            "<line class=grid x1={LEFT} x2={} y1={at:.1} y2={at:.1} /><text x=60 y={:.1}>{decade} ms</text>",
            LEFT + WIDTH,
            at + 4.0
        );
    }
    for (class, permille) in [("half", 500), ("most", 990)] {
        let points = seconds.iter().enumerate().filter(|(_, second)| !second.latencies.is_empty());
        let points = points.map(|(at, Second { latencies, .. })| {
            let mut sorted = latencies.clone();
            sorted.sort_unstable();
            format!("{:.1},{:.1}", x(at as f64 + 0.5), y(percentile(&sorted, permille)))
        });
        let points = points.collect::<Vec<_>>().join(" ");
        let _ = write!(drawing, "<polyline class={class} points=\"{points}\" />");
    }
    let _ = write!(drawing, "<text x=0 y={}>p50, p99</text>", latencies - CHART + 10.0);
    for tick in 0..=10 {
        let second = length * f64::from(tick) / 10.0;
        let _ = write!(drawing, "<text x={:.1} y={}>{second:.0} s</text>", x(second) - 8.0, latencies + 16.0);
    }
    drawing + "</svg>"
}

/// The operations that prove something, and others on their keys meanwhile, each client's in a row.
fn lanes(entries: &[Entry], proof: &[usize]) -> String {
    const ROW: f64 = 18.0;
    /// More would hide what is to be seen.
    const SHOWN_MAX: usize = 80;
    if proof.is_empty() {
        return String::new();
    }
    let end = |entry: &Entry| entry.invoked + entry.took;
    // What never returned, or was answered long after, is shown as far as the others go.
    let from = proof.iter().map(|at| entries[*at].invoked).min().unwrap_or_default();
    let to = proof.iter().map(|at| end(&entries[*at])).max().unwrap_or_default();
    let keys: BTreeSet<_> = proof.iter().flat_map(|at| entries[*at].operation.call.keys()).collect();
    let is_near = |entry: &Entry| {
        end(entry) >= from && entry.invoked <= to && entry.operation.call.keys().any(|key| keys.contains(key))
    };
    let near = (0..entries.len()).filter(|at| !proof.contains(at) && is_near(&entries[*at]));
    let shown: BTreeSet<usize> = proof.iter().copied().chain(near.take(SHOWN_MAX)).collect();
    let clients: BTreeSet<usize> = shown.iter().map(|at| entries[*at].client).collect();
    let length = (to - from).as_secs_f64().max(1e-6);
    let x = |at: Duration| LEFT + WIDTH * (at.saturating_sub(from).as_secs_f64() / length).min(1.0);
    let mut drawing =
        format!("<svg viewBox=\"0 0 {} {}\">", LEFT + WIDTH + 10.0, (clients.len() as f64 + 1.0) * ROW);
    for (row, client) in clients.iter().enumerate() {
        let y = row as f64 * ROW;
        let name = if *client == LAST_CLIENT { "last reads".to_owned() } else { format!("client {client}") };
        let _ = write!(drawing, "<text x=0 y={}>{name}</text>", y + 12.0);
        for at in shown.iter().filter(|at| entries[**at].client == *client) {
            let entry = &entries[*at];
            let (left, right) = (x(entry.invoked), x(end(entry)));
            let class = if proof.contains(at) { "proof" } else { "operation" };
            let _ = write!(
                drawing,
                "<rect class={class} x={left:.1} y={} width={:.1} height=12><title>{}</title></rect>",
                y + 2.0,
                (right - left).max(2.0),
                escape(&format!("at member {}: {}", entry.member + 1, entry.operation))
            );
        }
    }
    let (begin, end) = (from.as_secs_f64(), to.as_secs_f64());
    let y = (clients.len() as f64 + 0.7) * ROW;
    let _ = write!(
        drawing,
        "<text x={LEFT} y={y}>{begin:.3} s</text><text x={} y={y}>{end:.3} s</text>",
        LEFT + WIDTH - 50.0
    );
    drawing + "</svg>"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_is_no_proof_of_anything() {
        let says = |answered, faults: &[(&'static str, u64)]| {
            let faults = faults.iter().copied().collect();
            Summary { answered, refused: 0, unknown: 0, faults, latencies: Vec::new() }.praise()
        };
        assert_eq!(says(ANSWERED_MIN, &[("kill", 1)]), "every promise held");
        assert!(says(ANSWERED_MIN, &[]).contains("and 0 faults, too few to say"));
        assert!(
            says(3, &[("kill", 2)]).starts_with("nothing was wrong with 3 operations and 2 faults, too few")
        );
    }
}
