//! Draws a path as a sequence diagram: one lifeline per member, one arrow per packet, time from top to
//! bottom.
//!
//! Disk contents are not drawn. The text of a state shows them.

use std::fmt::{Display, Write as _};

use crate::cluster::shorthand::{Flight, Text};

const COLUMN: usize = 260;
const ROW: usize = 26;
const MARGIN: usize = 150;
const TOP: usize = 40;

/// A state of a model whose paths can be drawn.
pub(crate) trait Drawn {
    /// The label of a transition.
    type Action: Display;
    /// A message between members.
    type Packet: Text;

    /// The id of the member on the first lifeline.
    const FIRST_ID: usize = 0;

    /// The number of members.
    fn lifelines(&self) -> usize;
    /// The packets in flight, ordered by link and then by age.
    fn flights(&self) -> Vec<Flight<Self::Packet>>;
    /// Where to draw an action that is enabled in this state.
    fn event(&self, action: &Self::Action) -> Event<Self::Packet>;
    /// The property that the step into this state violated.
    fn broken(&self) -> Option<&'static str>;
}

/// Where an action is drawn.
pub(crate) enum Event<A> {
    /// On a link.
    Packet(Flight<A>, Fate),
    /// At a member.
    At(usize),
    /// Beside the lifelines, because it concerns the whole cluster.
    Elsewhere,
}

/// What an action does with a packet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Delivered,
    /// The packet is delivered, and a copy stays on the link.
    Duplicated,
    Dropped,
}

/// A packet whose arrow has a start but no end yet.
struct OpenArrow<A> {
    flight: Flight<A>,
    /// The row in which it was sent.
    since: usize,
}

/// Draws a path as SVG. Each element of `path` is a state and the action that leads to the next one.
#[must_use]
pub(crate) fn svg<S: Drawn>(path: &[(S, Option<S::Action>)]) -> String {
    let Some((first, _)) = path.first() else { return String::new() };
    let members = first.lifelines();
    let width = MARGIN * 2 + COLUMN * (members - 1) + COLUMN;
    let height = TOP + ROW * (path.len() + 1);
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
         font-family='monospace' font-size='12' stroke='currentColor' fill='currentColor'><defs><marker id='head' \
         viewBox='0 0 10 10' refX='10' refY='5' markerWidth='8' markerHeight='8' orient='auto'><path stroke='none' \
         d='M 0 0 L 10 5 L 0 10 z'/></marker></defs>"
    );

    for id in 0..members {
        let x = column(id);
        label(&mut svg, x, TOP - 18, "middle", &format!("n{}", id + S::FIRST_ID));
        let bottom = height - ROW / 2;
        let _ = write!(svg, "<line x1='{x}' y1='{}' x2='{x}' y2='{bottom}' stroke-opacity='0.4'/>", TOP - 10);
    }

    let mut open_arrows = Vec::new();
    track(&mut open_arrows, &first.flights(), 0);
    for (row, pair) in (1..).zip(path.windows(2)) {
        let [(before, action), (after, _)] = pair else { continue };
        if let Some(action) = action {
            draw(&mut svg, &mut open_arrows, before, action, row);
        }
        track(&mut open_arrows, &after.flights(), row);
    }

    for OpenArrow { flight, since } in open_arrows {
        // The arrow of a packet that is still in flight ends halfway.
        let x1 = column(flight.from);
        let x2 = column(flight.to);
        arrow(&mut svg, x1, line(since), x1.midpoint(x2), height - ROW, ArrowStyle::Lost);
    }

    if let Some((last, _)) = path.last()
        && let Some(property) = last.broken()
    {
        label(&mut svg, MARGIN / 2, height - 8, "start", &format!("VIOLATED {property}"));
    }
    svg.push_str("</svg>");
    svg
}

fn column(id: usize) -> usize {
    MARGIN + COLUMN * id
}

fn line(row: usize) -> usize {
    TOP + ROW * row
}

/// Updates `open_arrows` to match `flights`. A packet that has vanished was lost, and a new one was sent in `row`.
fn track<A: Clone + PartialEq>(open_arrows: &mut Vec<OpenArrow<A>>, flights: &[Flight<A>], row: usize) {
    open_arrows.retain(|known| flights.contains(&known.flight));
    for flight in flights {
        let on_link = flights.iter().filter(|other| *other == flight).count();
        if open_arrows.iter().filter(|known| known.flight == *flight).count() < on_link {
            open_arrows.push(OpenArrow { flight: flight.clone(), since: row });
        }
    }
}

/// Draws one action in its row. `open_arrows` holds the packets in flight, so that an arrow starts in the row that sent
/// its packet.
fn draw<S: Drawn>(
    svg: &mut String,
    open_arrows: &mut Vec<OpenArrow<S::Packet>>,
    before: &S,
    action: &S::Action,
    row: usize,
) {
    let y = line(row);
    match before.event(action) {
        Event::Packet(flight, fate) => {
            let position = open_arrows.iter().position(|known| known.flight == flight);
            let since = position.map_or(row, |at| open_arrows[at].since);
            if let Some(at) = position
                && fate != Fate::Duplicated
            {
                open_arrows.remove(at);
            }
            let x1 = column(flight.from);
            let x2 = column(flight.to);
            let (end, style, more) = match fate {
                Fate::Delivered => (x2, ArrowStyle::Arrives, ""),
                Fate::Duplicated => (x2, ArrowStyle::Arrives, " (duplicated)"),
                Fate::Dropped => (x1.midpoint(x2), ArrowStyle::Lost, " is lost"),
            };
            arrow(svg, x1, line(since), end, y, style);
            let (x, anchor) = if x2 > x1 { (x2 - 8, "end") } else { (x2 + 8, "start") };
            label(svg, x, y - 5, anchor, &format!("{}{more}", flight.packet.text()));
        }
        Event::At(id) => {
            let _ = write!(svg, "<circle cx='{}' cy='{y}' r='4'/>", column(id));
            label(svg, column(id) + 8, y + 4, "start", &action.to_string());
        }
        Event::Elsewhere => label(svg, MARGIN / 2, y + 4, "start", &action.to_string()),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ArrowStyle {
    Arrives,
    Lost,
}

fn arrow(svg: &mut String, x1: usize, y1: usize, x2: usize, y2: usize, style: ArrowStyle) {
    let style = match style {
        ArrowStyle::Arrives => "marker-end='url(#head)'",
        ArrowStyle::Lost => "stroke-dasharray='4 4'",
    };
    let _ = write!(svg, "<line x1='{x1}' y1='{y1}' x2='{x2}' y2='{y2}' {style}/>");
}

fn label(svg: &mut String, x: usize, y: usize, anchor: &str, words: &str) {
    let words = words.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let _ = write!(svg, "<text x='{x}' y='{y}' text-anchor='{anchor}' stroke='none'>{words}</text>");
}
