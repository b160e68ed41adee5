//! Draws plots as SVG: lines over numbers, a panel of bars for each series over names, or ratios with their ranges.
//!
//! The same figure gives the same text. The plot has its own background, so it reads alike on light and dark pages.

use super::engine::{Axis, Figure, Series, rounded};
use super::rounds::Spread;

const WIDTH: f64 = 640.0;

/// Colours that readers with any common colour blindness can tell apart.
const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"];

/// The top of the plot, below the title, the conditions and the legend.
const TOP: f64 = 88.0;

/// The other edges of a plot of lines.
const LEFT: f64 = 68.0;
const RIGHT: f64 = WIDTH - 28.0;
const BOTTOM: f64 = 310.0;

/// The distance between two bars, and the length of the longest in a panel.
const BAR_PITCH: f64 = 16.0;
const BAR_LENGTH: f64 = 240.0;

const MIDDLE: &str = r#" text-anchor="middle""#;

pub(crate) fn draw(figure: &Figure) -> String {
    let mut svg = Svg::new(figure.title, &figure.conditions);
    let height = match &figure.x {
        Axis::Numbers(numbers) => svg.lines(figure, numbers),
        Axis::Names(names) => svg.bars(figure, names),
    };
    svg.finish(figure.title, height)
}

/// Draws up to two bars for each row, with whiskers over their ranges, and a line at 1.
pub(crate) fn draw_ratios(
    title: &str,
    conditions: &str,
    legend: [&str; 2],
    rows: &[(String, [Option<Spread>; 2])],
) -> String {
    const ROW_PITCH: f64 = 32.0;
    let mut svg = Svg::new(title, conditions);
    svg.legend(legend.into_iter());
    let left = (24.0 + 6.5 * rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0) as f64).round();
    let height = ROW_PITCH * rows.len() as f64;
    let ends = rows.iter().flat_map(|(_, bars)| bars).flatten().map(|bar| bar.max);
    let scale = Scale::new(ends.filter(|end| end.is_finite()).fold(1.0, f64::max));
    let x = |ratio| scale.place(ratio, left, RIGHT - 12.0).round();
    for (ratio, label) in scale.ticks() {
        svg.rectangle([x(ratio), TOP, 1.0, height], "#e4e4e4");
        svg.text(x(ratio), TOP + height + 16.0, MIDDLE, &label);
    }
    for (row, (name, bars)) in rows.iter().enumerate() {
        let top = TOP + ROW_PITCH * row as f64 + 4.0;
        svg.text(left - 8.0, top + 16.0, r#" text-anchor="end""#, name);
        for ((bar, colour), y) in bars.iter().zip(COLOURS).zip([top, top + 12.0]) {
            let Some(Spread { median, min, max }) = bar.filter(|bar| bar.max.is_finite()) else { continue };
            svg.rectangle([left, y, x(median) - left, 11.0], colour);
            svg.rectangle([x(min), y + 5.0, x(max) - x(min), 1.0], "#222");
            for end in [min, max] {
                svg.rectangle([x(end), y + 2.0, 1.0, 7.0], "#222");
            }
            svg.text(x(max.max(1.0)) + 6.0, y + 10.0, r#" font-size="11""#, &format!("{median:.1}"));
        }
    }
    svg.rectangle([x(1.0), TOP, 1.0, height], "#222");
    svg.text(x(1.0), TOP - 4.0, MIDDLE, "etcd = 1");
    svg.finish(title, TOP + height + 28.0)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

fn largest(series: &Series) -> f64 {
    series.values.iter().flatten().copied().fold(0.0, f64::max)
}

/// An axis from 0 with ticks at round numbers.
#[derive(Debug, PartialEq)]
struct Scale {
    step: f64,
    steps: u32,
}

impl Scale {
    /// The finest scale that reaches `largest` in at most eight steps.
    fn new(largest: f64) -> Scale {
        let largest = if largest > 0.0 { largest } else { 1.0 };
        let power = 10_f64.powf((largest / 8.0).log10().floor());
        let step = [1.0, 2.0, 5.0].map(|digit| digit * power).into_iter().find(|step| 8.0 * step >= largest);
        let step = step.unwrap_or(10.0 * power);
        Scale { step, steps: (largest / step).ceil() as u32 }
    }

    /// The coordinate of a value on an axis that runs from `from` to `to`.
    fn place(&self, value: f64, from: f64, to: f64) -> f64 {
        from + (to - from) * value / (self.step * f64::from(self.steps))
    }

    fn ticks(&self) -> impl Iterator<Item = (f64, String)> {
        let decimals = (-self.step.log10().floor()).max(0.0) as usize;
        let values = (0..=self.steps).map(|tick| self.step * f64::from(tick));
        values.map(move |value| (value, format!("{value:.decimals$}")))
    }
}

#[derive(Default)]
struct Svg {
    elements: String,
}

impl Svg {
    fn new(title: &str, conditions: &str) -> Svg {
        let mut svg = Svg::default();
        svg.text(16.0, 24.0, r#" font-size="15" font-weight="bold""#, title);
        svg.text(16.0, 42.0, r##" fill="#555""##, conditions);
        svg
    }

    fn finish(self, title: &str, height: f64) -> String {
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" \
             font-family=\"sans-serif\" font-size=\"12\" fill=\"#222\" role=\"img\">\n<title>{}</title>\n\
             <rect width=\"{WIDTH}\" height=\"{height}\" rx=\"6\" fill=\"#fff\"/>\n{}</svg>\n",
            escaped(title),
            self.elements,
        )
    }

    fn text(&mut self, x: f64, y: f64, attributes: &str, text: &str) {
        self.elements += &format!("<text x=\"{x:.0}\" y=\"{y:.0}\"{attributes}>{}</text>\n", escaped(text));
    }

    fn rectangle(&mut self, [x, y, width, height]: [f64; 4], colour: &str) {
        self.elements += &format!(
            "<rect x=\"{x:.0}\" y=\"{y:.0}\" width=\"{width:.0}\" height=\"{height:.0}\" fill=\"{colour}\"/>\n"
        );
    }

    fn legend<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        let mut x = 16.0;
        for (name, colour) in names.zip(COLOURS) {
            self.rectangle([x, 57.0, 12.0, 12.0], colour);
            self.text(x + 17.0, 67.0, "", name);
            x += 40.0 + 7.0 * name.chars().count() as f64;
        }
    }

    /// Returns the height.
    fn lines(&mut self, figure: &Figure, numbers: &[u64]) -> f64 {
        self.legend(figure.series.iter().map(|series| series.name.as_str()));
        let across = Scale::new(numbers.iter().max().map_or(0.0, |number| *number as f64));
        let up = Scale::new(figure.series.iter().map(largest).fold(0.0, f64::max));
        for (value, label) in up.ticks() {
            let y = up.place(value, BOTTOM, TOP);
            self.rectangle([LEFT, y, RIGHT - LEFT, 1.0], if value > 0.0 { "#ddd" } else { "#555" });
            self.text(LEFT - 8.0, y + 4.0, r#" text-anchor="end""#, &label);
        }
        for (value, label) in across.ticks() {
            let x = across.place(value, LEFT, RIGHT);
            self.rectangle([x, BOTTOM, 1.0, 5.0], "#555");
            self.text(x, BOTTOM + 19.0, MIDDLE, &label);
        }
        self.text(LEFT.midpoint(RIGHT), BOTTOM + 38.0, MIDDLE, figure.x_label);
        let upright =
            format!(r#"{MIDDLE} transform="translate(24 {:.0}) rotate(-90)""#, TOP.midpoint(BOTTOM));
        self.text(0.0, 0.0, &upright, figure.y_label);
        for (series, colour) in figure.series.iter().zip(COLOURS) {
            let mut points = Vec::new();
            for (number, value) in numbers.iter().zip(&series.values) {
                let Some(value) = value else { continue };
                let x = across.place(*number as f64, LEFT, RIGHT);
                let y = up.place(*value, BOTTOM, TOP);
                self.elements +=
                    &format!("<circle cx=\"{x:.0}\" cy=\"{y:.0}\" r=\"3\" fill=\"{colour}\"/>\n");
                points.push(format!("{x:.0},{y:.0}"));
            }
            let points = points.join(" ");
            self.elements += &format!(
                "<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"2\"/>\n"
            );
        }
        BOTTOM + 50.0
    }

    /// Draws two panels in a row. They share a scale if they share a unit. Returns the height.
    fn bars(&mut self, figure: &Figure, names: &[String]) -> f64 {
        let shared = figure.series.iter().map(largest).fold(0.0, f64::max);
        self.legend(names.iter().map(String::as_str));
        let mut top = TOP;
        for row in figure.series.chunks(2) {
            for (series, left) in row.iter().zip([16.0, WIDTH / 2.0 + 8.0]) {
                self.text(left, top + 10.0, r#" font-weight="bold""#, &series.name);
                let longest = if figure.y_label.is_empty() { largest(series) } else { shared };
                let mut y = top + 18.0;
                for (value, colour) in series.values.iter().zip(COLOURS) {
                    let length = value.map_or(0.0, |value| (BAR_LENGTH * value / longest).max(1.0));
                    self.rectangle([left, y, length, 12.0], colour);
                    self.text(left + length + 5.0, y + 10.0, "", &rounded(*value));
                    y += BAR_PITCH;
                }
            }
            top += 30.0 + BAR_PITCH * names.len() as f64;
        }
        top
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scale_has_round_ticks_and_reaches_the_largest_value() {
        let labels =
            |largest| Scale::new(largest).ticks().map(|(_, label)| label).collect::<Vec<_>>().join(" ");
        assert_eq!(labels(100.0), "0 20 40 60 80 100");
        assert_eq!(labels(32.0), "0 5 10 15 20 25 30 35");
        assert_eq!(labels(0.43), "0.0 0.1 0.2 0.3 0.4 0.5");
        assert_eq!(labels(0.0), labels(1.0));
    }
}
