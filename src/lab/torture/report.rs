//! The report of a run: one self-contained HTML page.
//!
//! The page draws the faults above the throughput and the latency of each second. For each finding it draws the operations
//! that prove it, among the concurrent operations on the same keys.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::time::Duration;

use super::convergence::FINAL_CLIENT;
use super::history::{Entry, LEASE_END, PROBE, Second};
use super::{Run, Summary};
use crate::lab::bench::load::percentile_ms;

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:1080px;margin:2em auto;padding:0 1em;color:#1c2430}\
    h1{font-size:1.5em}h2{font-size:1.15em;margin-top:2em}svg{display:block;width:100%;height:auto}\
    text{font:11px system-ui,sans-serif;fill:#4a5565}pre{background:#f4f6f8;padding:1em;overflow-x:auto}\
    .good{color:#17724a}.bad{color:#b3261e}td{padding:.1em 1.5em .1em 0;vertical-align:top}\
    .fault{fill:#d9822b}.rate{fill:#7fa7d1}.half{stroke:#17724a}.most{stroke:#b3261e}.half,.most{fill:none;stroke-width:1.2}\
    .operation{fill:#b9c4d0}.proof{fill:#b3261e}.grid{stroke:#dde3e9}";

/// The left edge and the width of a drawing, in SVG units.
const LEFT: f64 = 110.0;
const WIDTH: f64 = 940.0;

/// The heights of a row of faults and of a chart in the timeline.
const FAULT_ROW: f64 = 16.0;
const CHART: f64 = 120.0;

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

pub(super) fn html(run: &Run, summary: &Summary) -> String {
    let seed = summary.seed;
    let (class, verdict) = if run.findings.is_empty() {
        (if summary.enough { "good" } else { "" }, summary.clean_verdict())
    } else {
        ("bad", run.findings.iter().map(|finding| finding.what.as_str()).collect::<Vec<_>>().join("; "))
    };
    let mut page = format!(
        "<!doctype html><html lang=en><meta charset=utf-8><title>dkv torture, seed {seed}</title><style>{STYLE}</style>\
         <h1>dkv torture, seed {seed}: <span class={class}>{}</span></h1>\
         <p>{} members for {:.0} s. {} operations answered, {:.0} per second; {} refused, {} of unknown outcome.</p>",
        escape(&verdict),
        summary.members,
        summary.seconds,
        summary.answered,
        summary.per_second,
        summary.refused,
        summary.unknown,
    );
    let _ = write!(page, "<p>Also checked: {}.</p>", escape(&summary.checked()));
    let _ = write!(page, "<p>Verdicts: {}.</p>", run.verdicts);
    if let Some(reads) = &run.leader_reads {
        let _ = write!(page, "<p>{reads}.</p>");
    }
    if let Some(datagrams) = &run.datagrams {
        let _ = write!(page, "<p>QUIC: {datagrams}.</p>");
    }
    if let Some(skipped) = &run.skipped {
        let _ = write!(page, "<p class=bad>Skipped: {}</p>", escape(skipped));
    }
    for finding in &run.findings {
        let _ = write!(page, "<h2 class=bad>{}</h2>", escape(&finding.what));
        page.push_str(&lanes(&run.history.entries, &finding.entries));
        let _ = write!(page, "<pre>{}</pre>", escape(&finding.detail));
    }
    page.push_str("<h2>Timeline</h2>");
    page.push_str(&timeline(run));
    page.push_str("<h2>Faults</h2><table>");
    for fault in &run.history.faults {
        let from = fault.from.as_secs_f64();
        let to = fault.to.as_secs_f64();
        let _ = write!(page, "<tr><td>{from:.1} – {to:.1} s<td>{}", escape(&fault.what));
    }
    page.push_str("</table></html>\n");
    page
}

/// The horizontal axis of the timeline.
#[derive(Clone, Copy)]
struct TimeAxis {
    length_s: f64,
}

impl TimeAxis {
    fn x(self, second: f64) -> f64 {
        LEFT + WIDTH * second / self.length_s
    }
}

/// Draws a row for each kind of fault, above the throughput and the latencies of each second.
fn timeline(run: &Run) -> String {
    let seconds = &run.history.seconds;
    let axis = TimeAxis { length_s: run.elapsed.as_secs_f64().max(seconds.len() as f64).max(1.0) };
    let faults_bottom = run.kinds.len() as f64 * FAULT_ROW;
    let rates_bottom = faults_bottom + 20.0 + CHART;
    let latencies_bottom = faults_bottom + 60.0 + 2.0 * CHART;

    let mut drawing = format!("<svg viewBox=\"0 0 {} {}\">", LEFT + WIDTH + 10.0, latencies_bottom + 20.0);
    draw_faults(&mut drawing, run, axis);
    draw_rates(&mut drawing, seconds, axis, rates_bottom);
    draw_latencies(&mut drawing, seconds, axis, latencies_bottom);
    draw_ticks(&mut drawing, axis, latencies_bottom);
    drawing + "</svg>"
}

/// Draws each fault as a bar in the row of its kind.
fn draw_faults(drawing: &mut String, run: &Run, axis: TimeAxis) {
    for (row, kind) in run.kinds.iter().enumerate() {
        let y = row as f64 * FAULT_ROW;
        let _ = write!(drawing, "<text x=0 y={}>{kind}</text>", y + 12.0);
        for fault in run.history.faults.iter().filter(|fault| fault.kind == kind.name()) {
            let from = axis.x(fault.from.as_secs_f64());
            let to = axis.x(fault.to.as_secs_f64());
            // A short fault must stay visible.
            let width = (to - from).max(1.5);
            let what = escape(&fault.what);
            let _ = write!(
                drawing,
                "<rect class=fault x={from:.1} y={} width={width:.1} height=11><title>{what}</title></rect>",
                y + 3.0
            );
        }
    }
}

/// Draws a bar for the operations that were answered in each second.
fn draw_rates(drawing: &mut String, seconds: &[Second], axis: TimeAxis, bottom: f64) {
    let most = seconds.iter().map(|second| second.latencies.len()).max().unwrap_or(0).max(1);
    let _ = write!(
        drawing,
        "<text x=0 y={}>answered per s</text><text x=0 y={}>up to {most}</text>",
        bottom - CHART + 10.0,
        bottom - CHART + 24.0
    );
    for (at, second) in seconds.iter().enumerate() {
        let height = CHART * second.latencies.len() as f64 / most as f64;
        let from = axis.x(at as f64);
        let to = axis.x(at as f64 + 1.0);
        let _ = write!(
            drawing,
            "<rect class=rate x={from:.1} y={:.1} width={:.1} height={height:.1}><title>{at} s: {} answered, {} refused, {} \
             unknown</title></rect>",
            bottom - height,
            (to - from - 0.3).max(0.3),
            second.latencies.len(),
            second.refused,
            second.unknown
        );
    }
}

/// Draws the median and the 99th percentile of each second's latencies.
fn draw_latencies(drawing: &mut String, seconds: &[Second], axis: TimeAxis, bottom: f64) {
    // A logarithmic axis from 0.1 ms to 10 s.
    let y = |milliseconds: f64| bottom - CHART * ((milliseconds.clamp(0.1, 10_000.0).log10() + 1.0) / 5.0);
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
            format!("{:.1},{:.1}", axis.x(at as f64 + 0.5), y(percentile_ms(&sorted, permille)))
        });
        let points = points.collect::<Vec<_>>().join(" ");
        let _ = write!(drawing, "<polyline class={class} points=\"{points}\" />");
    }
    let _ = write!(drawing, "<text x=0 y={}>p50, p99</text>", bottom - CHART + 10.0);
}

/// Labels the time axis below `bottom`.
fn draw_ticks(drawing: &mut String, axis: TimeAxis, bottom: f64) {
    for tick in 0..=10 {
        let second = axis.length_s * f64::from(tick) / 10.0;
        let _ =
            write!(drawing, "<text x={:.1} y={}>{second:.0} s</text>", axis.x(second) - 8.0, bottom + 16.0);
    }
}

/// Draws the operations in `proof` and the concurrent ones on their keys, with a row for each client.
fn lanes(entries: &[Entry], proof: &[usize]) -> String {
    const ROW: f64 = 18.0;
    /// More operations would hide the proof.
    const SHOWN_MAX: usize = 80;
    if proof.is_empty() {
        return String::new();
    }
    let end = |entry: &Entry| entry.invoked + entry.took;
    // The drawing spans the proof. Other operations are clipped to it.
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
        let name = match *client {
            FINAL_CLIENT => "final reads".to_owned(),
            LEASE_END => "ends of leases".to_owned(),
            PROBE => "nemesis".to_owned(),
            client => format!("client {client}"),
        };
        let _ = write!(drawing, "<text x=0 y={}>{name}</text>", y + 12.0);
        for at in shown.iter().filter(|at| entries[**at].client == *client) {
            let entry = &entries[*at];
            let left = x(entry.invoked);
            let right = x(end(entry));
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
    let begin = from.as_secs_f64();
    let end = to.as_secs_f64();
    let y = (clients.len() as f64 + 0.7) * ROW;
    let _ = write!(
        drawing,
        "<text x={LEFT} y={y}>{begin:.3} s</text><text x={} y={y}>{end:.3} s</text>",
        LEFT + WIDTH - 50.0
    );
    drawing + "</svg>"
}
